#!/bin/sh
# test: check kvm namespaces leases
# A host reaches the other heartbeat, but no store, and runs on confirmations. Its machine starts nowhere else when a copy of
# the host starts, nor when etcd loses the machine's start.
security=
FERRY_TEST_STORE=etcd
. tests/lib/hosts.sh
lease_times="--lease 7s --deadline 6s --stop 500ms --renew 500ms"

require "two hosts are a cluster in etcd" hosts_start 2
cut_store() { ip netns exec "$net-$1" nft add rule inet cut in meta l4proto tcp drop; }
runs_on_h2() { [ "$(process_field "$uuid" 2 state)" = running ]; }
logs() { grep -qs "$2" "$work/log$1"; }

on 1 vm create web --wait --host h1 --kernel "$guest" --append "test=idle" --memory 16M --restart always >/dev/null
on 1 vm set web --any-host >/dev/null
require "a machine with a deadline runs on h1" await machine_runs_with web .deadline
uuid=$(machine_field web uuid)
etcd_save
moves() { machine_runs_off web h1 1 || quiet on 1 vm migrate web --to h2 --wait; }
require "after a backup of etcd, it migrates to h2" await moves
: >"$work/log2"
cut_store 2
check "h2 runs on confirmations" await logs 2 "every possible failover host confirmed"

cp -a "$work/data2" "$work/data3"
network_add 3
members=3
host_boot 3 --name h2 --boot-id boot-2-1
check "a copy of h2 in the same boot still waits after the lease" await logs 3 "stop confirming its previous boot"
sleep 3 # for several renewals of h1
check "and doesn't register" not logs 3 "registered as host 'h2'"
power_off 3
check "h1 finds the machine's record in etcd" not logs 1 "etcd lost changes\|data loss in etcd"

ferryd_kill 1
rm "$work/data1/etcd-revision" # so h1 is like a host that has seen none of the lost changes
etcd_roll_back
ferryd_start 1
check "h1 learns from the questions of h2 that etcd has lost changes" await status_warns "host 'h2' detected data loss"
check "the machine runs on" runs_on_h2
check "it never ran twice" check_traces
finish
