#!/bin/sh
# test: check kvm namespaces leases
# etcd answers slowly, and later loses its last changes. A lost host's machines return all the same, and no
# machine runs twice.
security=
FERRY_TEST_STORE=etcd
. tests/lib/hosts.sh
lease_times= # the defaults, so that a slow etcd can renew leases

# Hosts reach etcd only through a proxy, which can delay it.
etcd_place() {
    echo "etcd://$subnet.254:9004/ferry"
}
rules "0 0 0 0 0 pass"
has_address() {
    hub ip -brief address show br0 2>/dev/null | grep -qF "$subnet.254/"
}
{
    await has_address # hosts_start makes it
    exec ip netns exec "$net-hub" "$build/tests/cluster/proxy" "$work/rules" "$subnet.254" 9000 4 "$subnet.25" 1379
} >"$work/proxy" 2>&1 &
proxy_pid=$!

require "two hosts are a cluster in etcd" hosts_start 2
create() { # NAME HOST OPTION...: a machine that runs on this host
    name=$1 host=$2
    shift 2
    on 1 vm create "$name" --wait --kernel "$guest" --append "test=idle" --memory 16M --restart always "$@" >/dev/null
    moves "$name" "$host"
}
moves() { # NAME HOST
    [ "$(machine_field "$1" host)" = "$2" ] || on 1 vm migrate "$1" --to "$2" --wait >/dev/null
}

# ---- a slow etcd ----
no_warning() {
    on 1 cluster status >"$work/status"
}
check "the status has no warning" await no_warning
check "a machine runs on h2" create web h2
rules "0 0 200 200 0 pass" # in each direction
warns() {
    on 1 cluster status >"$work/status" 2>&1
    grep -q "the store is too slow" "$work/status"
}
check "the status warns when each answer takes 400 ms longer" await warns
power_off 2
check "a lost host's machine returns all the same" await machine_runs_off web h2 1
rules "0 0 0 0 0 pass"
host_boot 2
check "the host is back" await hosts_alive 2

# ---- etcd loses changes ----
check "a machine without a deadline runs on h1" create solo h1 --no-ha
join_client() {
    host_boot 3 --join "$(on 1 cluster token --quiet)@$(member_address 1)" --role client
}
network_add 3
members=3
join_client
check "a client host joins" await hosts_alive 3
etcd_save
check "it migrates to h2" await moves solo h2
check "the other machine migrates to the client host" await moves web h3
etcd_roll_back
notices() { # HOST
    grep -qs "etcd lost changes\|data loss in etcd" "$work/log$1"
}
check "h1 notices that etcd has lost this" await notices 1
check "so does h2" await notices 2

# The service manager starts them again and again.
has_exited() { # HOST
    ! ferryd_runs "$1"
}
stays_away() {
    for again in 1 2 3; do
        for one in 1 2; do
            await has_exited "$one" || return 1
            : >"$work/log$one"
            ferryd_start "$one"
        done
    done
    await notices 1 && await notices 2
}
check "they don't forget it when they start again" stays_away
await has_exited 1
rm "$work/data1/etcd-revision" # so h1 is like a host that has seen none of the lost changes
: >"$work/log1"
ferryd_start 1
warns_of_loss() {
    on 1 cluster status >"$work/status" 2>&1
    grep -q "host 'h[12]' detected data loss in etcd.*machine starts.*suspended" "$work/status"
}
check "a host that can't notice it learns of it" await warns_of_loss
check "and can save what etcd has" on 1 cluster backup "$work/saved"
check "renewals at that host give the client host no deadline" await grep -q "lost the record that machine .* was started" "$work/log3"

# ---- a person decides ----
for one in 1 2 3; do
    power_off "$one"
    rm -rf "$work/data$one"
done
hub env ETCDCTL_API=3 etcdctl --endpoints "$(etcd_endpoints)" del --prefix /ferry/ >/dev/null
host_boot 1
check "a host with an empty directory waits" await grep -qs "waiting for" "$work/log1"
check "it makes a new cluster of that in etcd" on 1 cluster restore "$work/saved" --store "$(etcd_place)"
host_boot 2 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
join_client
check "the other hosts join it" await hosts_alive 3
check "the machines start again" await machine_is web running
check "also the one without a deadline" await machine_is solo running
check "no machine has run twice" check_traces
finish
