#!/bin/sh
# test: soak kvm namespaces limit=900
# The shared storage hangs on one host only. A machine that is to start there starts on the other host.
. tests/lib/hosts.sh
command -v bindfs >/dev/null && [ -w /dev/fuse ] || skip_all "storage that hangs" "it needs bindfs and /dev/fuse"
mkdir "$work/all" "$work/mounted"
bindfs -f "$work/all" "$work/mounted" 2>/dev/null &
server=$!
at_exit 'kill -KILL $server; umount -l "$work/mounted"'
await mountpoint -q "$work/mounted"
facts 1 --host-pool "all=$work/all"
mkdir "$work/ssd"
facts 2 --host-pool "all=$work/mounted" --host-pool "ssd=$work/ssd,local"
require "two hosts form a cluster" hosts_start 2 1

create() { quiet on 1 vm create "$@" --wait --kernel "$guest" --append "test=idle" --memory 32M; }
create db --host h1
truncate -s 1M "$work/all/tools.iso" # a writable disk would need a proof, and bindfs doesn't pass locks on
create web --host h1 --disk all:tools.iso,ro
quiet on 1 vm stop web --wait
quiet on 1 vm set web --any-host
kill -STOP "$server"
quiet on 1 vm start --no-wait web
check "the machine is given to the emptier host" await eval '[ "$(machine_field web host)" = h2 ]'
check "and runs on the other one" await machine_runs_off web h2 1
await_seconds=300 # pools are measured every 60 s, with a timeout of 90 s for each
failed_pools() { on 1 cluster status 2>&1 | grep -o "failing or full pools: [a-z ]*"; }
check "the status reports the hung pool" await failed_pools
check "but not the healthy one" eval '! failed_pools | grep ssd'
nsenter --target "$(cat "$work/init2")" --mount --pid sh -c "umount -cnl $work/mounted && mount -n --bind $work/all $work/mounted"
check "a remount repairs it while the old mount still hangs" await not failed_pools
kill -CONT "$server"
check "no machine ran twice" check_traces
finish
