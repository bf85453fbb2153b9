#!/bin/sh
# etcd answers slowly, and later loses its last changes. A lost host's machines return all the same, and no
# machine runs twice.
# needs: kvm
. "$(dirname "$0")/lib.sh"
security=
FERRY_TEST_STORE=etcd
. "$(dirname "$0")/hosts.sh"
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
    wait_until has_address # hosts_start makes it
    exec ip netns exec "$net-hub" "$build/tests/cluster/proxy" "$work/rules" "$subnet.254" 9000 4 "$subnet.25" 1379
} >"$work/proxy" 2>&1 &
proxy_pid=$!

hosts_start 2 >/dev/null
report "two hosts are a cluster in etcd" hosts_alive 2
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
check "the status has no warning" no_warning
report "a machine runs on h2" create web h2
rules "0 0 200 200 0 pass" # in each direction
warns() {
    on 1 cluster status >"$work/status" 2>&1
    grep -q "the store is too slow" "$work/status"
}
check "the status warns when each answer takes 400 ms longer" warns
power_off 2
check "a lost host's machine returns all the same" machine_runs_off web h2 1
rules "0 0 0 0 0 pass"
host_boot 2
check "the host is back" hosts_alive 2

# ---- etcd loses changes ----
report "a machine without a deadline runs on h1" create solo h1 --no-ha
for one in 1 2 3; do
    etcd_kill "$one"
done
for one in 1 2 3; do
    cp -a "$work/etcd$one" "$work/past$one"
    etcd_start "$one"
done
check "it migrates to h2" moves solo h2
for one in 1 2 3; do
    etcd_kill "$one"
    rm -rf "$work/etcd$one"
    mv "$work/past$one" "$work/etcd$one"
    etcd_start "$one"
done
notices() { # HOST
    grep -qs "etcd has lost changes" "$work/log$1"
}
check "h1 notices that etcd has lost this" notices 1
check "so does h2" notices 2

# The service manager starts them again and again.
has_ended() { # HOST
    ! ferryd_runs "$1"
}
stays_away() {
    for again in 1 2 3; do
        for one in 1 2; do
            wait_until has_ended "$one" || return 1
            : >"$work/log$one"
            ferryd_start "$one"
        done
    done
    wait_until notices 1 && wait_until notices 2
}
report "they don't forget it when they start again" stays_away
wait_until has_ended 1
rm "$work/data1/etcd-revision" # so h1 is like a host that has seen none of the lost changes
: >"$work/log1"
ferryd_start 1
warns_of_loss() {
    on 1 cluster status >"$work/status" 2>&1
    grep -q "etcd has lost changes, as host 'h[12]' has noticed: no machine starts" "$work/status"
}
check "a host that can't notice it learns of it" warns_of_loss
report "and can save what etcd has" on 1 cluster backup "$work/saved"

# ---- a person decides ----
for one in 1 2; do
    power_off "$one"
    rm -rf "$work/data$one"
done
hub env ETCDCTL_API=3 etcdctl --endpoints "$(etcd_endpoints)" del --prefix /ferry/ >/dev/null
host_boot 1
check "a host with an empty directory waits" grep -qs "waiting for" "$work/log1"
report "it makes a new cluster of that in etcd" on 1 cluster restore "$work/saved" --store "$(etcd_place)"
host_boot 2 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
check "the other host joins it" hosts_alive 2
check "the machines start again" machine_is web running
check "also the one without a deadline" machine_is solo running
report "no machine has run twice" check_traces
[ "$failed" = 0 ] || show_logs
exit 0
