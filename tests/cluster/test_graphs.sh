#!/bin/sh
# test: check kvm namespaces leases
# Each host has the graphs of the others while those answer, and says so when one is lost.
security=
. tests/lib/hosts.sh

has_numbers() { # HOST METHOD PARAMETER...
    asked=$1
    shift
    on "$asked" cluster api "$@" --format json 2>/dev/null | jq -e '.samples.memory_used[-1] > 0' >/dev/null
}
is_lost() { on 1 cluster hosts --format json | jq -e 'any(.[]; .name == "h3" and .state == "dead")' >/dev/null; }

require "three hosts form a cluster" hosts_start 3
check "a machine" quiet on 1 vm create web --kernel "$guest" --append test=idle --memory 32M --host h3 --wait
for host in 1 2 3; do
    on "$host" cluster api host.stats "host=h$host" >/dev/null # live numbers also bring the history up to date
done
check "has numbers on its host" await has_numbers 3 vm.history name=web period=day here=true
check "another host shows them" await has_numbers 1 vm.history name=web period=week
check "and those of the machine's host" await has_numbers 1 host.history host=h3 period=day
power_off 3
check "its host is lost" await is_lost
check "the history of a lost host is refused with the reason" refuses "is down" on 1 cluster api host.history host=h3 period=day
check "a name that is no host is refused" refuses "host 'h9' not found" on 1 cluster api host.history host=h9 period=day
finish
