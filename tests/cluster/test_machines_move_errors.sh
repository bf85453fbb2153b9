#!/bin/sh
# test: check kvm namespaces
# The error of a migration in a cluster names the first cause.
. tests/lib/hosts.sh
require "two hosts form a cluster" hosts_start 2 1
require "a machine runs" quiet on 1 vm create web --kernel "$guest" --append test=idle --memory 32M --wait
require "on the second host" quiet on 1 migrate web h2

admit() { # COUNT reject|drop: so many new connections to the first host's receiver
    ip netns exec "$net-1" nft -f - <<END
flush ruleset
table inet firewall {
    chain input {
        type filter hook input priority 0;
        iif eth0 tcp dport 7100-7163 tcp flags == syn limit rate over 1/day burst $1 packets counter $2
    }
}
END
}
has_refused() { ! ip netns exec "$net-1" nft list ruleset | grep -q "counter packets 0 "; }
has_failed() { on 2 migrate "$uuid" --status --format json | jq -e '.phase == "failed"'; }
uuid=$(machine_field web uuid)

admit 1 drop
on 1 migrate web h1 >"$work/said" 2>&1 &
command=$!
await has_refused
ferryd_kill 2
await has_failed
ferryd_start 2
check "a migration fails if the source's ferryd ends while it begins" not wait $command
says "and the error says so" 0 "*ferryd exited on the source*" cat "$work/said"
ip netns exec "$net-1" nft flush ruleset
check "the next migration works" quiet on 1 migrate web h1
check "no machine ran twice" check_traces
finish
