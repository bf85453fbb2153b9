#!/bin/sh
# test: quick namespaces
# test[etcd]: check namespaces FERRY_TEST_STORE=etcd
# test[etcd-3.5]: soak namespaces short FERRY_TEST_STORE=etcd FERRY_TEST_ETCD=trixie
# What the store promises, by the same tests for each place where a cluster can have its data: its hosts, or etcd
# (FERRY_TEST_STORE=etcd).
. tests/lib/hosts.sh

for one in 1 2 3; do
    facts "$one" --history 3000
done
check "a cluster of three hosts" hosts_start 3
subtests hub "$build/tests/cluster/store_conformance" "$(addresses)"

# The member of the store that leads is lost, and comes back.
if [ "$FERRY_TEST_STORE" = etcd ]; then
    leading=etcd_leader lose=etcd_kill restore=etcd_start
    seconds=18 # an election of etcd takes up to 6 s
else
    leading_host() {
        leader | sed 's/^h//'
    }
    leading=leading_host lose=ferryd_kill restore=ferryd_start seconds=6
fi
has_leader() {
    one=$($leading)
    [ -n "$one" ]
}
history_start "$seconds" 1 $((seconds * 10 / 3)) # so slow that no change is compacted
check "one member leads" await has_leader
$lose "$one"
sleep 2 # clients continue meanwhile
$restore "$one"
history_end "with the leader lost meanwhile"
etcd_agrees() { # its members have the same data as of the last revision
    hashes=$(hub env ETCDCTL_API=3 etcdctl --endpoints "$(etcd_endpoints)" endpoint hashkv \
        --rev "$(store status --format json | jq .revision)" 2>/dev/null | sed 's/.*, //')
    [ "$(echo "$hashes" | wc -l)" = 3 ] && [ "$(echo "$hashes" | sort -u | wc -l)" = 1 ]
}
[ "$FERRY_TEST_STORE" != etcd ] || check "all members of etcd have the same data" await etcd_agrees
finish
