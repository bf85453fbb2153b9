#!/bin/sh
# What ferryd does while nothing happens: its CPU time, system calls and new connections in a cluster of HOSTS hosts,
# with so many idle machines on the first one. Also the CPU time of each machine. The guests are paused, so that
# only the cost of the cluster counts:
#   tests/performance/idle_machines.sh MACHINES [HOSTS]
# Needs root, network namespaces, KVM and strace.
machines=$1
hosts=${2:-1}
. tests/lib/hosts.sh
lease_times=
election_times=
facts 1 --host-cpus 200 --host-memory 16G
hosts_start "$hosts" || exit 1
cpu_ns() { # PID...
    for p; do cat /proc/"$p"/task/*/schedstat; done | awk '{s += $1} END {printf "%.0f", s}'
}
cpu_use() { # DIVISOR PID...: ms a second
    divisor=$1
    shift
    used=$(cpu_ns "$@")
    sleep 10
    echo "$(($(cpu_ns "$@") - used)) $divisor" | awk '{printf "%.3f", $1 / $2 / 1e7}'
}
sleep 5
echo "ferryd without machines: $(cpu_use 1 "$(ferryd_pid 1)") ms of CPU time a second"
i=1
while [ "$i" -le "$machines" ]; do
    on 1 vm create "m$i" --kernel "$guest" --append "test=idle" --memory 32M --wait >/dev/null || exit 1
    on 1 vm pause "m$i" >/dev/null || exit 1
    i=$((i + 1))
done
sleep 10 # until nothing is left to do
echo "ferryd with them: $(cpu_use 1 "$(ferryd_pid 1)") ms"
echo "the heartbeat: $(cpu_use 1 "$(heartbeat_pid 1)") ms, and" \
    "$(awk '/^Private/ {sum += $2} END {print sum}' "/proc/$(heartbeat_pid 1)/smaps_rollup") KiB of its own"
echo "each machine: $(cpu_use "$machines" $(pgrep --ns "$(ferryd_pid 1)" --nslist pid -x ferry)) ms"
strace -f -qq -c -o "$work/calls" -p "$(ferryd_pid 1)" &
tracer=$!
sleep 20
kill -INT "$tracer"
wait "$tracer" 2>/dev/null
awk '$NF == "total" {printf "%.0f system calls a second, ", $4 / 20} $NF == "connect" {connects = $4}
    END {printf "%.1f new connections a second\n", connects / 20}' "$work/calls"
[ -n "$KEEP" ] && cat "$work/calls"
echo "load $(cat /proc/loadavg)"
finish
