#!/bin/bash
# lxc_node.sh DIRECTORY - pid 1 of a throw-away host for containers. Start it in namespaces and cgroups of its own.
# It has a bridge vmbr0 (10.77.1.1/24) and a sysfs of its own network namespace, without which liblxc finds no bridge.
# Unlike a lab node, it has this machine's cgroup layout, and so the memory controller also where that is bound to v1.
set -eu
directory=$1
mount --make-rprivate /
mount -t proc proc /proc
hierarchies=$(grep -E '^\S+ /sys/fs/cgroup\S* cgroup2? ' /proc/mounts)
umount --lazy /sys
mount -t sysfs sysfs /sys
mount -t tmpfs -o mode=755 cgroup /sys/fs/cgroup
while read -r _ path type options _; do
    mount --mkdir -t "$type" -o "$options" cgroup "$path"
done <<<"$hierarchies"
mount -t tmpfs -o mode=755 tmpfs /run
ip link set lo up
ip link add vmbr0 type bridge forward_delay 0
ip addr add 10.77.1.1/24 dev vmbr0
ip link set vmbr0 up
touch "$directory/ready"
# bash as pid 1 reaps whatever loses its parent, as a host's init does.
while :; do sleep 3600 & wait $! || true; done
