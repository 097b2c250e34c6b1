#!/bin/sh
# Keeps rewriting part of the guest's memory. Each chunk is verified before it is replaced; `fixed` never changes.
mkdir /dev/shm/check && cd /dev/shm/check || exit
head -c 16M /dev/urandom >fixed
: >errors
for round in $(seq 1000000); do
    chunk=$((round % 4))
    [ ! -e $chunk.sum ] || [ "$(cksum <$chunk)" = "$(cat $chunk.sum)" ] || echo "round $round" >>errors
    head -c 512k /dev/urandom | tee $chunk | cksum >$chunk.sum
    echo "$round" >round.new && mv round.new round
    sleep 1
done
