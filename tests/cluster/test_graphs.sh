#!/bin/sh
# The graphs of a host and of its machines survive its loss.
# needs: kvm
. "$(dirname "$0")/lib.sh"
security=
. "$(dirname "$0")/hosts.sh"

has_numbers() { # HOST METHOD PARAMETER...
    asked=$1
    shift
    on "$asked" api "$@" --format json 2>/dev/null | jq -e '.samples.memory_used[-1] > 0' >/dev/null
}
is_copied() { has_numbers "$1" vm.history name=web period=day here=true; }
has_copy() { is_copied 1 || is_copied 2; }
is_lost() { on 1 cluster hosts --format json | jq -e 'any(.[]; .name == "h3" and .state == "dead")' >/dev/null; }

report "three hosts form a cluster" hosts_start 3
[ "$failed" = 0 ] || { show_logs && exit 0; }
report "a machine" quiet on 1 vm create web --kernel "$guest" --append test=idle --memory 32M --host h3 --wait
for host in 1 2 3; do
    on "$host" api host.stats "host=h$host" >/dev/null # live numbers also bring the history up to date
done
check "has numbers on its host" has_numbers 3 vm.history name=web period=day here=true
# A host that restarts copies soon, and otherwise once in five minutes.
for host in 1 2; do
    wait_until has_numbers "$host" host.history "host=h$host" period=day
    ferryd_kill "$host"
    ferryd_start "$host"
    wait_until quiet on "$host" vm show web 2>/dev/null
done
check "another host copies them" has_copy
power_off 3
check "its host is lost" is_lost
for host in 1 2; do
    report "h$host has the machine's week" has_numbers "$host" vm.history name=web period=week
    report "and the lost host's day" has_numbers "$host" host.history host=h3 period=day
done
report "a name that is no host is refused" says "no host" on 1 api host.history host=h9 period=day here=true
[ "$failed" = 0 ] || show_logs
exit 0
