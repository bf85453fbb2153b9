#!/bin/sh
# test: check kvm namespaces leases
# A stopped machine that has the only copy of a disk keeps it through snapshots, and through a pause of the store.
. tests/lib/hosts.sh

mkdir "$work/pool"
for i in 1 2; do facts $i --host-pool "data=$work/pool"; done
require "two hosts form a cluster" hosts_start 2 1

head -c 1M /dev/urandom >"$work/pool/only.img"
uuid=$(on 1 vm create only --wait --kernel "$guest" --append test=power --memory 128M --host h1 --disk data:only.img,format=raw)
quiet on 1 vm set only --any-host
require "a machine has a deadline" await machine_runs_with only .deadline
truncate -s 1M "$work/pool/other.img"
mv "$work/pool/other.img" "$work/pool/only.img"
require "the API stops it after its disk was replaced" quiet on 1 cluster api vm.stop name=only
process_is() { [ "$(process_field "$uuid" 1 state)" = "$1" ]; }
require "it stays paused" await process_is paused
pid=$(process_field "$uuid" 1 pid)
says "an export doesn't take the other file for its disk" 1 "*ferry backup only*" on 1 disk export only/disk0 "$work/export"

sleep 3 # from its stop timeout on, ferryd asks the machine to end several times a second
takes_snapshots() { for i in 1 2 3 4 5 6 7 8; do quiet on 1 snapshot only "s$i" || return; done; }
check "snapshots don't end it" takes_snapshots

daemons_stop 1
check "it loses its lease with the store" await process_is lease-lost
daemons_continue 1
check "and gets it back" await process_is paused
check "in the same process" test "$(process_field "$uuid" 1 pid)" = "$pid"
echo secret >"$work/password"
check "a backup works" quiet on 1 backup only --to "$work/backups" --password-file "$work/password"
says "a kill ends it" 0 "*data loss*" on 1 kill only
check "for good" await machine_is only stopped
check "no machine ran twice" check_traces
finish
