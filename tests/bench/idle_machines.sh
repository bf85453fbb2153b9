#!/bin/sh
# What ferryd does while nothing happens: its system calls and new connections in a cluster of HOSTS hosts, with so
# many idle machines on the first one:
#   tests/bench/idle_machines.sh MACHINES [HOSTS]
# Needs root, network namespaces, KVM and strace.
machines=$1
hosts=${2:-1}
. "$(dirname "$0")/../cluster/lib.sh"
. "$(dirname "$0")/../cluster/hosts.sh"
lease_times=
election_times=
hosts_start "$hosts" || exit 1
i=1
while [ "$i" -le "$machines" ]; do
    on 1 vm create "m$i" --kernel "$guest" --append "test=idle" --memory 32M --wait >/dev/null || exit 1
    i=$((i + 1))
done
sleep 10 # until nothing is left to do
strace -f -qq -c -o "$work/calls" -p "$(ferryd_pid 1)" &
tracer=$!
sleep 20
kill -INT "$tracer"
wait "$tracer" 2>/dev/null
awk '$NF == "total" {printf "%.0f system calls a second, ", $4 / 20} $NF == "connect" {connects = $4}
    END {printf "%.1f new connections a second\n", connects / 20}' "$work/calls"
[ -n "$KEEP" ] && cat "$work/calls"
echo "load $(cat /proc/loadavg)"
