#!/bin/sh
# test: soak kvm namespaces leases limit=900
# Machines of a cluster whose disk is an image of a real Ceph cluster: migrated, and started elsewhere after their host is
# lost.
security= # hosts ask each other for their disks only with certificates
. tests/lib/hosts.sh
lease_times= # the defaults: opening an image takes longer than the short ones of other tests allow

ceph=$work/ceph
CEPH_CONF=$ceph/ceph.conf
export CEPH_CONF
at_exit 'sh tests/machine/devices/ceph.sh stop "$ceph"'
cd "$root" || exit 1
for i in 1 2 3; do
    facts $i --host-pool fast=rbd:ferry@test
done
require "three hosts form a cluster" hosts_start 3
check "a Ceph cluster that all reach" hub sh tests/machine/devices/ceph.sh start "$ceph" "$subnet.254"
check "an image" hub rbd create test/one --size 64M
blocked() { hub ceph osd blocklist ls 2>/dev/null | grep -c :; }
runs() { machine_is disk running; }
loops() { # HOST NUMBER: so many seconds of writes there
    [ "$(grep -c 'loop requests=' "$work/run$1/$(machine_field disk uuid "${3:-1}")/console.log")" -ge "$2" ]
}

volumes() { hub rbd ls test | grep -c "^web-"; }
on 1 vm create web --kernel "$guest" --append "test=blk mode=write exit=none" --memory 64M --disk fast:64M --wait >/dev/null
check "a machine gets a new image from a pool" test "$(volumes)" = 1
hub rbd create test/web-00000000 --size 8M && hub rbd image-meta set test/web-00000000 ferry.machine "$(machine_field web uuid)"
says "a detached image is listed" 0 "*fast:web-00000000*detached*" on 1 disk ls --cluster
check "and can be deleted" on 1 disk rm fast:web-00000000 --cluster
check "it is deleted" on 1 vm delete web --wait
has_none() { [ "$(volumes)" = 0 ]; }
check "with its image" await has_none
shows_space() { on 1 cluster hosts --wide | grep -q 'fast ([0-9.]* .iB free)'; }
check "the hosts say how much space the pool has" await shows_space

on 1 vm create disk --kernel "$guest" --append "test=blk mode=loop seconds=0" --memory 64M \
    --disk rbd:ferry@test/one --restart always >/dev/null
check "a machine with it runs" await runs
first=$(machine_field disk host | tr -d h)
check "and writes" await loops "$first" 2
second=$((first % 3 + 1))
check "it migrates" on 1 vm migrate disk --to "h$second" --wait
check "and writes on" await loops "$second" 3
check "no client was locked out for that" test "$(blocked)" = 0

power_off "$second"
third=$((second % 3 + 1))
check "its host is lost, and it runs elsewhere" await machine_runs_off disk "h$second" "$third"
last=$(machine_field disk host "$third" | tr -d h)
check "and writes" await loops "$last" 2 "$third"
check "the lost host is locked out" test "$(blocked)" = 1
check "no machine ran twice" check_traces
finish
