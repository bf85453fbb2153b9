#!/bin/sh
# test: soak kvm namespaces leases
# The leader changes three times, and most hosts can't renew their leases meanwhile, as in a cluster whose leader can't keep up
# with its handshakes. None is fenced, unless an operator says so.
security=
. tests/lib/hosts.sh
lease_times="--lease 5s --deadline 4s --stop 500ms --renew 1s"

require "three hosts form a cluster" hosts_start 3
ip netns exec "$net-hub" "$build/performance/simulated_hosts" "$work/simulated" 0 20 boot "$(addresses)" \
    "$work/data1/tls" >"$work/ready" 2>"$work/simulated-log" &
simulator=$!
at_exit 'kill -KILL $simulator'
require "20 simulated hosts join" await hosts_alive 23

find_leader() { lead=$(leading_host "$1"); }
kill -STOP "$simulator"
for _ in 1 2 3; do
    await find_leader 1
    lost=$lead
    ferryd_kill "$lost"
    check "the leader changes" await find_leader $((lost % 3 + 1))
    ferryd_start "$lost"
    check "the status says why no host is fenced" await status_warns "fencing is on hold for .*(20: .*majority.*declare-dead" "$lost"
done
check "a host that renews its lease can't be declared dead" refuses "responded recently" on 1 cluster declare-dead h2 --yes
silent=$(on 1 cluster hosts --format json | jq -r 'map(select(.role == "client"))[0].name')
check "a silent one can" quiet on 1 cluster declare-dead "$silent" --yes
hosts_dead() { [ "$(on 1 cluster hosts --format json | jq 'map(select(.state == "dead")) | length')" = "$1" ]; }
check "which fences only that host" await hosts_dead 1
kill -CONT "$simulator"
is_released() { hosts_alive 23 && ! status_warns "fencing is on hold for"; }
check "the hosts come back" await is_released
check "the manager has fenced none" test "$(cat "$work"/log? | grep -c "unresponsive for too long")" = 0
finish
