#!/bin/sh
# test: check namespaces leases
# Four hosts of which some are voters: who becomes one by itself, and who by a person's word.
. tests/lib/hosts.sh

roles_are() { # the hosts that are voters, as "h1 h3", as host $ask sees it
    [ "$(on "$ask" cluster status --format json 2>/dev/null | jq -r '[.members[] |
        select(.role == "voter" or .role == "leader") | .name] | sort | join(" ")')" = "$1" ]
}
status_says() {
    on "$ask" cluster status >"$work/status" 2>&1
    grep -q "$1" "$work/status"
}
ask=1
mkdir -p "$work/traces"
network_start 4
members=1
host_boot 1 --bootstrap
# shellcheck disable=SC2086
await on 1 cluster init $lease_times >/dev/null 2>&1
add_host() {
    token=$(on 1 cluster token --quiet)
    members=$1
    host_boot "$1" --join "$token@$(member_address 1)"
    check "host $1 joins" await hosts_alive "$1"
}
add_host 2
check "of two hosts one is a voter" await status_says "1 voter (h1): losing it would stop the cluster"
check "and the other learns" await status_says "h2: learner"
add_host 3
check "of three all are" await roles_are "h1 h2 h3"
add_host 4
check "a fourth learns" await status_says "h4: learner"
check "it isn't made a voter alone" refuses "would have 4 voters" on 1 cluster voter add h4
check "nor is an unknown one" refuses "host 'h9' is not a cluster member" on 1 cluster voter replace h1 h9
check "nor are all dismissed" refuses "at least one voter" on 1 cluster voter remove h1 h2 h3

check "a voter is replaced" on 1 cluster voter replace h2 h4
check "in one step" roles_are "h1 h3 h4"
lead=$(on 1 cluster status --format json | jq -r '.members[] | select(.role == "leader") | .name')
check "the leader is replaced" on 1 cluster voter replace "$lead" h2
check "and isn't a voter any more" \
    test "$(on 1 cluster status --format json | jq -r ".members[] | select(.name == \"$lead\") | .role")" = learner

free=${lead#h}
ask=$((free % 4 + 1))
old=$((ask % 4 + 1))
[ "$old" = "$free" ] && old=$((old % 4 + 1))
power_off "$free"
is_dead() {
    [ "$(on "$ask" cluster hosts --format json | jq -r ".[] | select(.name == \"h$free\") | .state")" = dead ]
}
check "a host is lost" await is_dead
check "one that is down can't take a place" refuses "role change for .*background" \
    on "$ask" cluster voter replace "h$old" "h$free" --timeout 2s
check "and whose place it is to take stays" sh -c \
    "'$ferry' cluster status --runtime-dir '$work/run$ask' | grep -q 'store     3 voters (.*h$old'"
check "the status shows the pending change" status_warns "voter change is waiting for 'h$free'" "$ask"
host_boot "$free"
is_replaced() {
    status_says "h$old: learner" && status_says "store     3 voters (.*h$free"
}
check "it takes it when it is back" await is_replaced

rest=
for i in 1 2 3 4; do
    [ "$i" = "$old" ] && continue
    [ "$i" = "$ask" ] || rest="$rest h$i"
done
# shellcheck disable=SC2086
check "two are dismissed at once" on "$ask" cluster voter remove $rest
check "one is left" roles_are "h$ask"
# shellcheck disable=SC2086
check "and they are voters again" on "$ask" cluster voter add $rest
check "three of them" await status_says "store     3 voters"

check "a host can't be replaced by itself" refuses "replace 'h$ask' with itself" on "$ask" cluster voter replace "h$ask" "h$ask"
check "a host that isn't there can't be removed" refuses "host 'h9' not found" on "$ask" cluster remove h9
check "a cluster is restored elsewhere" refuses "already belongs to a cluster" on "$ask" cluster restore "$0"
check "a token is good for some time" refuses "'0s' is too short" on "$ask" cluster token --ttl 0s
check "all of them are up" status_says "): tolerates 1 failure"
# shellcheck disable=SC2086
set -- $rest
power_off "${1#h}"
check "one is down, and the status says what that means" \
    await status_says "$1 is down.*): one more failure would stop the cluster"
check "it can't be left as the only voter" refuses "(0 of 1 voters" on "$ask" cluster voter remove "h$ask" "$2"
check "nor can the other one be removed" refuses "(1 of 2 voters reachable)" on "$ask" cluster remove "$2"
check "the store refuses it too, and not only after the client's timeout" refuses "remaining voters are down" \
    hub timeout 60 "$ferry" cluster store members remove "$2" --store "$(addresses)" --timeout 10m
degraded() {
    on "$ask" cluster status >/dev/null
    [ $? = 3 ]
}
check "and goes on, with an exit status for scripts" degraded
power_off "${2#h}"
no_majority() {
    refuses "host can.t reach .*until quorum is restored" on "$ask" cluster status
}
check "without a majority the error gives the reason" await no_majority
finish
