#!/bin/sh
# test: quick kvm namespaces
# A client host gets only its own part of the records, and never takes that for all of them.
security=
. tests/lib/hosts.sh
lease_times="--lease 120s --deadline 100s --stop 1s --renew 1s"

mkdir -p "$work/traces"
network_start 3
members=1
host_boot 1 --bootstrap
# shellcheck disable=SC2086
await on 1 cluster init $lease_times >/dev/null 2>&1
put_machines() { # FIRST: 40 stopped ones of 20 kB each, with a NIC in the network "wide"
    jq -n --argjson first "$1" '{then: [range($first; $first + 40) | "00000000-0000-4000-8000-000000000\(.)" as $uuid |
        {put: "ferry/machines/\($uuid)", value: {v: 1, name: "m\(.)", wish: "stopped", restart: "never", cpus: 1,
            memory: 1, wish_number: 1, description: {append: ("x" * 20000), nets: [{kind: "named", network: "wide"}]}} | tojson},
        {put: "ferry/owners/\($uuid)", value: {v: 1, stage: "none", host: "", incarnation: 0, epoch: 1} | tojson}]}' |
        member_store txn >/dev/null
}
member_store() { host_store "$@" --timeout 20s; }
check "the cluster has many machines" put_machines 100
for members in 2 3; do
    host_boot "$members" --join "$(on 1 cluster token --quiet)@$(member_address 1)" --role client
    check "client host $members joins" await hosts_alive "$members"
done
check "and further machines come" put_machines 140

create() { # NAME
    quiet on 1 vm create "$1" --kernel "$guest" --append test=idle --memory 32M && await machine_is "$1" running
}
is_gone() { # HOST UUID
    [ ! -e "$work/run$1/$2" ]
}
quiet on 1 cluster drain h1
quiet on 1 cluster drain h3
check "a machine starts on a client host" create one
check "and another one" create two
check "the status counts them" test "$(on 1 cluster status --format json | jq .machines_running)" = 2
one=$(machine_field one uuid)
two=$(machine_field two uuid)
check "the host hasn't received the records of the others" \
    test "$(ip netns exec "$net-2" awk '/eth0/ {print $2}' /proc/net/dev)" -lt 600000
quiet on 1 cluster undrain h3
check "a machine migrates to a host that has known nothing of it" quiet on 1 vm migrate one --to h3 --wait
check "it is deleted" quiet on 1 vm delete one --wait
check "and no host keeps it" await eval 'is_gone 2 "$one" && is_gone 3 "$one"'

# No record still names the host, as if the machine had been on many others since. Its process has to end.
ferryd_kill 2
member_store get "ferry/machines/$two" | jq -c '.wish = "stopped"' >"$work/machine"
quiet member_store put "ferry/machines/$two" "$(cat "$work/machine")"
quiet member_store put "ferry/owners/$two" '{"v":1,"stage":"none","host":"","incarnation":0,"epoch":4294967395}'
ferryd_start 2
check "a host asks for the records of a process that it finds" await grep -q "machine $two: killing a stale process" "$work/log2"
check "and never takes them for missing" eval '! grep -q "has no record" "$work/log2"'

counts() {
    on 1 cluster status --format json | jq -r '"\(.machines) \(.machines_running) \(.machines_deleted) \(.migrations)"'
}
check "the numbers of the status have followed all that" test "$(counts)" = "81 0 0 0"
check "a client host that is asked knows all machines" test "$(on 2 vm ls --format json | jq length)" = 81

# The DHCP server of a network with a tunnel gives names to the machines of all hosts.
mkdir -p "$work/ferry3/networks/wide/cluster"
echo '{"bridge": "wide", "own_bridge": true, "subnet": "10.9.0.0/24", "dhcp": true, "nat": false, "vxlan": 9, "peers": []}' \
    >"$work/ferry3/networks/wide/description.json"
has_names() {
    [ "$(ls "$work/ferry3/networks/wide/cluster" | wc -l)" = 80 ]
}
check "so does one that serves a network of many hosts" await has_names
check "no machine ran twice" check_traces
finish
