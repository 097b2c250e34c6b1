#!/bin/busybox sh
# shellcheck shell=dash
# Runs the Linux test guest with a TCP echo service on port 7 and a memory check.
# The check rewrites 16 MiB continuously. Each chunk is verified before it is replaced, and one chunk never changes.
export PATH=/bin
(
    until [ -d /run/www ]; do sleep 1; done
    nc -ll -p 7 -e cat &
    mkdir /run/check
    cd /run/check || exit
    fill() { dd if=/dev/urandom bs=512k count="$2" 2>/dev/null | tee "$1" | md5sum >"$1.sum"; }
    verify() { [ "$(md5sum <"$1")" = "$(cat "$1.sum")" ] || errors=$((errors + 1)); }
    errors=0
    round=0
    fill fixed 16
    while :; do
        for chunk in $(seq 32); do
            [ $round -gt 0 ] && verify "$chunk"
            fill "$chunk" 1
        done
        verify fixed
        round=$((round + 1))
        echo "ROUND $round ERRORS $errors." >/dev/ttyS0
    done
) &
exec /init
