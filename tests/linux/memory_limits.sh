#!/bin/sh
# test: check in-lab boot=migration smp
# Machines that arrive in a control group without enough memory are refused, and the kernel kills nobody.
. tests/lib/migration.sh

group=/sys/fs/cgroup/ferry-test-$$
echo +memory >/sys/fs/cgroup/cgroup.subtree_control
require "a control group" mkdir "$group" "$group/inner"
at_exit 'kill_machines; kill_receivers; echo $$ >/sys/fs/cgroup/cgroup.procs; await rmdir "$group/inner"; rmdir "$group"'
echo +memory >"$group/cgroup.subtree_control"
echo 128M >"$group/memory.max"

# The limit is that of an enclosing group.
in_group() {
    echo $$ >"$group/inner/cgroup.procs"
    "$@"
    echo $$ >/sys/fs/cgroup/cgroup.procs
}
boot() { # HOST NAME MIB
    at "$1" run "$2" "pattern size=$3M rate=1 check=0" --memory 96M &&
        await grep -q "pattern ready" "$work/$1/$2/console.log"
}

in_group require "a machine uses half of the limit" boot b db 64
require "two machines would each use as much" boot a one 64
boot a two 64
in_group receive b
at a ferry migrate one "$place" >"$work/one" 2>&1 &
first=$!
in_group receive b
says "they arrive together, and are refused" 1 "*cgroup*enough free memory *total: 128 MiB*" \
    at a ferry migrate two "$place"
wait $first
check "both" grep "enough free memory" "$work/one"
invariant "the kernel has killed nothing" grep -x "oom_kill 0" "$group/memory.events"
for machine in "b db" "a one" "a two"; do
    # shellcheck disable=SC2086 # two words
    invariant "$machine runs on" is_at $machine running
done

require "a small machine" boot a small 8
await nothing_left b two
in_group receive b
check "fits" at a ferry migrate small "$place" --downtime 5s
finish
