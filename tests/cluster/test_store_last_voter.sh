#!/bin/sh
# Voters without which the others are no majority give up their votes before they are removed.
. "$(dirname "$0")/lib.sh"
. "$(dirname "$0")/hosts.sh"

report "a cluster of one host" hosts_start 1
is_alive() { on "$2" cluster hosts --format json | jq -e ".[] | select(.name == \"h$1\") | .state == \"alive\"" >/dev/null; }
join() { # HOST ROLE ASKED
    members=$1
    network_add "$1"
    host_boot "$1" --join "$(on "$3" cluster token --quiet)@$(member_address "$3")" --role "$2"
    check "host $1 joins as $2" is_alive "$1" "$3"
}
join 2 learner 1
is_refused() { ! hub "$ferry" store members remove h1 --store "$(member_address 1)" --timeout 2s >/dev/null 2>&1; }
report "the voter stays, because a learner never votes" is_refused
check "the store goes on" store put after refusal
join 3 member 1
check "it leaves when a member can take over" on 1 cluster leave
leads() { [ "$(store members --format json 2>/dev/null | jq -r '.[] | select(.role == "leader") | .name')" = "$1" ]; }
check "that member leads" leads h3
report "and has all changes" test "$(store get after)" = refusal
join 4 member 3
join 5 member 3
check "three hosts vote" voters_are 3
check "two of them are removed at once" store members remove h4 h5
check "the other one goes on" store put after removal
[ "$failed" = 0 ] || show_logs
exit 0
