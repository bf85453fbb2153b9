#!/bin/sh
# test: check kvm namespaces leases
# test[3.5]: soak kvm namespaces leases FERRY_TEST_ETCD=trixie
# A cluster whose data is in etcd: login, lost members, compaction, a full store, a state from the past, and the
# way from one store to the other and back.
security=
FERRY_TEST_STORE=etcd
. tests/lib/hosts.sh

etcdctl_all() {
    hub env ETCDCTL_API=3 etcdctl --user root:secret --dial-timeout 20s --command-timeout 20s \
        --endpoints "$(etcd_endpoints)" "$@" 2>/dev/null
}
etcd_options="--quota-backend-bytes 16777216 --bcrypt-cost 4"
mkdir -p "$work/traces"
network_start 2
members=2
for one in 1 2 3; do
    etcd_start "$one"
done
hub_etcdctl_without_login() {
    hub env ETCDCTL_API=3 etcdctl --endpoints "$subnet.254:1379" "$@" 2>/dev/null
}
await hub_etcdctl_without_login user add root:secret >/dev/null
hub_etcdctl_without_login role add root >/dev/null
hub_etcdctl_without_login user grant-role root root >/dev/null
hub_etcdctl_without_login auth enable >/dev/null
echo secret >"$work/password"
echo wrong >"$work/wrong"

host_boot 1
check "a host waits" await grep -qs "waiting for" "$work/log1"
# shellcheck disable=SC2086
init() {
    on 1 cluster init $lease_times --store "$(etcd_place)" "$@"
}
check "etcd doesn't let it in without a user" refuses "user name is empty" init
check "nor with a wrong password" refuses "authentication failed" init --store-user root --store-password "$work/wrong"
check "the prefix must be given" refuses "endpoints and a prefix" on 1 cluster init --store etcd://10.0.0.1:2379
ready() {
    init --store-user root --store-password "$work/password" >/dev/null
}
check "with the right one it creates the cluster" ready
check "its only member can't be removed" refuses "no members would remain" host_store members remove h1
token=$(on 1 cluster token --quiet)
count_tokens() { etcdctl_all get --prefix /ferry/ --keys-only | grep -ac token/; }
tokens=$(count_tokens)
host_boot 2 --join "$token@$(member_address 1)"
check "another host joins, and gets the login from the first one" await hosts_alive 2

# Who has its token can't join in its name. It ends when the host is at work.
token_has_expired() { [ "$(count_tokens)" -lt "$tokens" ]; }
check "its token ends" await token_has_expired
network_add 3
members=3
mkdir "$work/data3"
secret=$(printf %.32s "$token" | sha256sum | head -c 64)
echo "$(jq -r .id "$work/data2/etcd.json") $secret" >"$work/data3/joining"
host_boot 3
check "a third host waits" await grep -qs "waiting for" "$work/log3"
check "the token isn't good for a second time" refuses "already used" on 3 cluster join "$token@$(member_address 1)"
check "a witness is refused" refuses "can't use a witness" \
    on 3 cluster join "$(on 1 cluster token --quiet)@$(member_address 1)" --role witness
has_no_login() {
    ! [ -e "$work/data3/etcd.json" ]
}
check "and gets no login" has_no_login
power_off 3
members=2
ip netns del "$net-3"

status_says() { # TEXT
    on 1 cluster status >"$work/status" 2>&1
    grep -q "$1" "$work/status"
}
check "the status shows etcd's members" await status_says "3 voters (http://.*:1379.*): tolerates 1 failure"
on 1 vm create web --wait --kernel "$guest" --append "test=idle" --memory 16M --restart always >/dev/null
check "a machine runs" await machine_is web running

etcd_kill 1
check "the status shows that one is lost" await status_says "1379 is down"
stops() {
    on 2 vm stop --no-wait web >/dev/null 2>&1 && machine_is web stopped 2
}
check "a machine stops all the same" await stops
etcd_start 1
check "the member is back" await status_says "tolerates 1 failure"

# One member of etcd alone answers reads that needn't be linearizable. ferry never asks for these.
login=$(hub curl -s "http://$subnet.254:1379/v3/auth/authenticate" -d '{"name": "root", "password": "secret"}' |
    jq -r .token)
old_reads() {
    hub curl -s --max-time 5 -H "Authorization: $login" "http://$subnet.254:1379/v3/kv/range" \
        -d '{"key": "AA==", "serializable": true}' | grep -q revision
}
etcd_signal STOP 2
etcd_signal STOP 3
check "two of etcd's members sleep, and the third one still answers old reads" old_reads
check "ferry doesn't ask for these" await refuses "cannot use etcd" on 1 vm show web
etcd_signal CONT 2
etcd_signal CONT 3
check "it goes on when they are back" await machine_is web stopped

# Problems that an operator has to solve.
fill() {
    head -c 1000000 /dev/urandom | etcdctl_all put /other/data >/dev/null
    etcdctl_all alarm list | grep -q NOSPACE
}
is_nearly_full() {
    head -c 500000 /dev/urandom | etcdctl_all put /other/data >/dev/null
    etcdctl_all endpoint status -w json | jq -e 'any(.Status.dbSize > 12000000)'
}
require "etcd approaches its quota" await is_nearly_full
check "the status warns before it's full" await status_says "% of its space quota"
check "etcd's space is used up" await fill
check "the status says so" await status_says "out of space and rejecting writes"
revision() {
    etcdctl_all endpoint status -w json | jq '.[1].Status.header.revision'
}
etcdctl_all compact "$(revision)" >/dev/null
etcdctl_all defrag >/dev/null
etcdctl_all alarm disarm >/dev/null
no_problem() {
    on 1 cluster status >"$work/status"
}
check "nothing is wrong when it has space again" await no_problem
change_password() { # OLD NEW
    echo "$2" | hub env ETCDCTL_API=3 etcdctl --user "root:$1" --dial-timeout 20s --command-timeout 20s --endpoints "$subnet.254:1379" \
        user passwd root --interactive=false >/dev/null 2>&1
}
check "the password is changed in etcd" await change_password secret other
check "the status says that the login is refused" await status_says "cannot use etcd.*authentication failed"
check "the old password is back" await change_password other secret
check "and nothing is wrong" await no_problem
ferryd_kill 2
ferryd_start 2
check "a host that starts after a compaction has everything" await machine_is web stopped 2
check "and knows which events are gone" await refuses "events from that revision are no longer available" on 2 vm events --once --since 1

# From etcd to a store of the hosts' own, and back. The old cluster ends first.
check "a backup is made" on 1 cluster backup "$work/saved"
has_no_key() {
    ! grep -q "PRIVATE KEY" "$work/saved"
}
check "without the CA's key" has_no_key
power_off 1
power_off 2
rm -rf "$work/data1" "$work/data2"
host_boot 1
waits() {
    refuses "isn't in a cluster yet" on 1 cluster status
}
check "a host with an empty directory waits" await waits
restore() {
    on 1 cluster restore "$work/saved" "$@" >"$work/restored" 2>&1 || { cat "$work/restored" >&2 && false; }
}
into_etcd() {
    restore --store "$(etcd_place)" --store-user root --store-password "$work/password"
}
check "the old cluster's keys aren't overwritten" refuses "already contains data" into_etcd
check "it becomes a cluster with a store of its own" restore
check "which has the machine" machine_is web stopped
check "a backup of that is made" on 1 cluster backup "$work/saved2"
power_off 1
rm -rf "$work/data1"
mv "$work/saved2" "$work/saved"
etcdctl_all del --prefix /ferry/ >/dev/null
host_boot 1
await waits >/dev/null
check "it becomes a cluster in etcd again" await into_etcd
check "which has the machine, too" machine_is web stopped
power_off 1

# etcd is restored from an old backup.
etcd_save
host_boot 1
changes() {
    on 1 vm set web --memory 32M >/dev/null
}
await changes
seen() {
    [ "$(cat "$work/data1/etcd-revision" 2>/dev/null)" != "$1" ]
}
await seen "$(cat "$work/data1/etcd-revision" 2>/dev/null)"
power_off 1
etcd_roll_back
refuses_old_state() {
    grep -qs "etcd lost changes\|data loss in etcd" "$work/log1"
}
host_boot 1
check "a host refuses a state that is older than what it has seen" await refuses_old_state
power_off 1

# Others, who haven't seen the lost changes, write as many new ones.
read -r before mark noted <"$work/data1/etcd-revision"
check "it has noted that" test "$noted" = lost
rm "$work/data1/etcd-revision"
: >"$work/log1"
host_boot 1
passes() {
    changes 2>/dev/null
    [ -s "$work/data1/etcd-revision" ] && read -r now _ <"$work/data1/etcd-revision" && [ "$now" -gt "$before" ]
}
check "a host that hasn't seen them goes on" await passes
power_off 1
echo "$before $mark" >"$work/data1/etcd-revision"
host_boot 1
check "one that has seen them notices that others are in their place" await refuses_old_state
finish
