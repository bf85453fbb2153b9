#!/bin/sh
# test: quick kvm namespaces leases
# test[etcd]: soak kvm namespaces leases FERRY_TEST_STORE=etcd
# Machines of a cluster of three hosts: made, found again, restarted, and started elsewhere when their
# host is lost. Execution traces show whether any ran twice.
. tests/lib/hosts.sh

create() {
    on 1 vm create "$@" --kernel "$guest" --append "test=idle" --memory 64M --restart always
}

require "three hosts form a cluster" hosts_start 3

uuid=$(create a --wait)
create b --wait >/dev/null
create c --wait >/dev/null
require "a machine runs" test -n "$uuid"
used=$(on 2 vm ls --format json | jq -r '[.[].host] | unique | length')
check "three machines run, spread over three hosts" test "$used" = 3

again=$(create d --stopped --request r1)
check "a request done twice makes one machine" test "$(create d --stopped --request r1)" = "$again"
check "a name is taken once" sh -c \
    "! '$ferry' vm create d --kernel '$guest' --runtime-dir '$work/run1' >/dev/null 2>&1"
check "one that isn't to start doesn't" await machine_is d stopped
on 3 vm start --no-wait d >/dev/null
check "it starts when asked on another host" await machine_is d running
on 2 vm stop --no-wait d >/dev/null
check "and stops" await machine_is d stopped
on 2 vm delete d --wait >/dev/null
check "and goes" await sh -c "! '$ferry' vm show d --runtime-dir '$work/run1' 2>/dev/null"

# The agent alone is lost: its machines run on, and are found again.
home=$(machine_field a host | tr -d h)
epoch=$(machine_field a epoch)
ferryd_kill "$home"
ferryd_start "$home" --name renamed
await machine_is a running "$home"
sleep 3 # longer than the deadline: it is renewed
check "a machine outlives its ferryd, in the same epoch" \
    test "$(machine_field a epoch "$home") $(machine_field a state "$home")" = "$epoch running"

pid=$(on "$home" ps --format json | jq -r ".. | objects | select(.name? == \"$uuid\") | .pid")
nsenter --target "$(cat "$work/init$home")" --pid kill -KILL "$pid"
epoch_grew() {
    [ "$(machine_field a epoch)" -gt "$epoch" ] && machine_is a running
}
check "one whose process was killed is started again, in a later epoch" await epoch_grew

check "a host keeps the name with which it has joined" test "$(on 1 cluster hosts --format json | jq -r '[.[].name] | join(" ")')" = "h1 h2 h3"

# The manager's host loses its power, with the store's leader or without.
lost=$(on 1 cluster status --format json | jq -r .manager | tr -d h)
other=$((lost % 3 + 1))
name=$(on "$other" vm ls --format json | jq -r ".[] | select(.host == \"h$lost\") | .name" | head -1)
create unwanted --host "h$lost" --wait >/dev/null
create bound --host "h$lost" --wait >/dev/null
says_set() { refuses "$1" on "$other" vm set bound "$2" "$3"; }
check "a machine that runs isn't changed into one that no host can start" says_set "1 [host ]*has too little memory" --memory 500G
check "nor by its rules" says_set "1 [host ]*is missing a label" --host-label nowhere
check "nor by a rule against its own host" says_set "1 [host ]*is excluded by a rule" --away "host:h$lost"
check "nor against a machine there" says_set "1 [host ]*is excluded by a rule" --away machine:unwanted
await machine_runs_with bound ".deadline == false"
began=$(date +%s%N)
power_off "$lost"
unwanted_stops() { on "$other" vm stop --no-wait unwanted >/dev/null 2>&1; }
await unwanted_stops
check "a lost host's machine runs elsewhere" await machine_runs_off "$name" "h$lost" "$other"
echo "# after $((($(date +%s%N) - began) / 1000000)) ms, with a lease of 3 s"
check "a lost host that may run machines without a deadline isn't removed" refuses "may still be running.*host is unreachable.*vm declare-dead" on "$other" cluster remove "h$lost"
on "$other" cluster declare-dead "h$lost" --yes >/dev/null 2>&1
check "one that isn't wanted any more is shown as stopped" await machine_is unwanted stopped "$other"
on "$other" vm delete --no-wait unwanted >/dev/null
check "one that is bound to the host waits" await machine_is bound pending "$other"
on "$other" vm set bound --any-host >/dev/null
check "once it is free, it runs elsewhere" await machine_runs_off bound "h$lost" "$other"
on "$other" vm delete --no-wait bound >/dev/null
host_boot "$lost"
host_is_alive() {
    [ "$(on "$other" cluster hosts --format json | jq -r ".[] | select(.name == \"h$lost\") | .state")" = alive ]
}
check "the host comes back" await host_is_alive

# A host that is cut off: its machines stop by themselves before they start elsewhere.
cutoff=$(machine_field a host "$other" | tr -d h)
other=$((cutoff % 3 + 1))
isolate "$cutoff"
check "a machine of a host that is cut off runs elsewhere" await machine_runs_off a "h$cutoff" "$other"
heal
lost=$cutoff
check "that host comes back too" await host_is_alive
only_one() {
    count=0
    i=1
    while [ "$i" -le 3 ]; do
        count=$((count + $(on "$i" ps --format json | jq "[.. | objects | select(.name? == \"$uuid\")] | length")))
        i=$((i + 1))
    done
    [ "$count" = 1 ]
}
check "and its old process is gone" await only_one

# ferryd is stopped for longer than the lease: the machine stops itself, and continues somewhere.
stopped=$(machine_field a host "$other" | tr -d h)
other=$((stopped % 3 + 1))
daemons_stop "$stopped"
check "a machine whose ferryd and heartbeat are stopped runs elsewhere" await machine_runs_off a "h$stopped" "$other"
daemons_continue "$stopped"
lost=$stopped
check "that ferryd finds its way back" await host_is_alive

# A host that is lost for good, with its data, is replaced by one with the same name.
gone=$((other % 3 + 1))
[ "$gone" = "$other" ] && gone=$((gone % 3 + 1))
ask=$((gone % 3 + 1))
check "a host that is alive isn't removed" sh -c \
    "! '$ferry' cluster remove h$gone --runtime-dir '$work/run$ask' 2>/dev/null"
power_off "$gone"
rm -rf "$work/data$gone"
token=$(on "$ask" cluster token --quiet)
: >"$work/log$gone"
host_boot "$gone" --join "$token@$(member_address "$ask")"
three_voters() {
    hosts_alive_at "$ask" 3 && [ "$(on "$ask" cluster status --format json | jq .voters)" = 3 ]
}
check "a new host takes the place of a dead one with its name, as a voter" await three_voters
one_member_each() { [ "$(on "$ask" cluster status --format json | jq '.members | length')" = 3 ]; }
check "whose member is removed" await one_member_each
# Until then, the records show the dead host as alive, and its machines as running.
check "and the new host registers" await grep -q "new incarnation" "$work/log$gone"
is_not_dialled() { # for longer than members wait between their attempts
    heal
    ip netns exec "$net-$gone" nft add rule inet cut in tcp dport 7000 tcp flags syn counter && sleep 1.5 &&
        ip netns exec "$net-$gone" nft list table inet cut | grep -q "packets 0 "
}
check "no member keeps calling the removed one" await is_not_dialled

# A host exists twice: its disk is copied to a fourth computer while it is cut off.
await machine_is a running "$ask"
twice=$(machine_field a host "$ask" | tr -d h)
ask=$((twice % 3 + 1))
network_add 4
isolate "$twice"
cp -a "$work/data$twice" "$work/data4"
members=4
host_boot 4 --name "h$twice" --peer "10.77.0.$ask:7000" --peer "10.77.0.$((6 - ask - twice)):7000"
check "the machine of a host with a copy runs on" await machine_is a running "$ask"
copy_is_host() {
    [ "$(on "$ask" cluster hosts --format json | jq -r ".[] | select(.name == \"h$twice\") | .state + .address")" = "alive$(member_address 4)" ]
}
check "the copy is the host once the lease is over" await copy_is_host
heal
check "when the first computer is back, it is refused" await grep -qs "another system .*copy of its disk" "$work/log$twice"
ends() { ! ferryd_runs "$twice"; }
[ "$FERRY_TEST_STORE" = etcd ] || check "its ferryd ends" await ends
ferryd_kill "$twice"
ferryd_start "$twice"
names_copy() { on "$1" cluster status 2>&1 | grep -q "\(copy\|clone\) of its disk"; }
check "and a new one tells why it takes no part" await names_copy "$twice"
check "the other hosts name it, too" await names_copy "$ask"
has_event() { on "$ask" vm events --since 1 --once | grep -q "duplicate of host h$twice"; }
check "and there is an event" has_event
# A disk that was moved, or copied, to other hardware.
ferryd_kill 4
elsewhere() { on 4 cluster status 2>&1 | grep -q "moved from another system"; }
if grep -qs . /sys/class/dmi/id/product_uuid /etc/machine-id; then
    sed -Ei 's/^(dmi|machine) .+/\1 0123456789abcdef/' "$work/data4/computer"
    ferryd_start 4 --name "h$twice"
    check "on other hardware the host doesn't start" await elsewhere
    ferryd_kill 4
else
    skip "on other hardware the host doesn't start" "this computer has neither a UUID nor a machine ID"
fi
rm -f "$work/data4/computer"
ferryd_start 4 --name "h$twice"
check "until a person confirms that its disk was moved" await copy_is_host

check "no machine ran twice" check_traces
sed 's/^/# /' "$work/trace_report"
finish
