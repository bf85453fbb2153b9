#!/bin/sh
# test: check namespaces leases
# Voters give up their votes before they are removed, so no removal stops the store.
. tests/lib/hosts.sh

check "a cluster of one host" hosts_start 1
is_alive() { on "$2" cluster hosts --format json | jq -e ".[] | select(.name == \"h$1\") | .state == \"alive\"" >/dev/null; }
join() { # HOST ROLE ASKED
    members=$1
    network_add "$1"
    host_boot "$1" --join "$(on "$3" cluster token --quiet)@$(member_address "$3")" --role "$2"
    check "host $1 joins as $2" await is_alive "$1" "$3"
}
join 2 learner 1
check "the voter stays, because a learner never votes" \
    refuses "remove 'h1': no voters would remain" store members remove h1
check "nor can its host leave" refuses "'h1' can't leave the cluster: no voters would remain" on 1 cluster leave
check "which changes nothing" test "$(grep -c "registered as host 'h1'" "$work/log1")" = 1
check "the store goes on" await store put after refusal
join 3 member 1
check "it leaves when a member can take over" await on 1 cluster leave
has_exited() { ! ferryd_runs "$1"; }
check "its ferryd ends" await has_exited 1
leads() { [ "$(store members --format json 2>/dev/null | jq -r '.[] | select(.role == "leader") | .name')" = "$1" ]; }
check "that member leads" await leads h3
check "and has all changes" test "$(store get after)" = refusal
join 4 member 3
join 5 member 3
check "three hosts vote" await voters_are 3
remove_at_leader() { hub "$ferry" cluster store members remove "$1" --store "$(member_address 3)" --timeout 20s; }
# Neither removal can be committed before the leader has both requests.
remove_separately() {
    stopped="$(ferryd_pid 4) $(ferryd_pid 5)"
    kill -STOP $stopped
    remove_at_leader h4 &
    first=$!
    remove_at_leader h5 &
    second=$!
    sleep 0.15
    kill -CONT $stopped
    ferryd_continue 4
    ferryd_continue 5
    wait "$first" && wait "$second"
}
check "two of them are removed at the same moment" remove_separately
check "one ends" await has_exited 4
check "and the second" await has_exited 5
check "the other one goes on" await store put after removal

join 6 member 3
join 7 learner 3
power_off 7
on 3 cluster voter add h6 h7 >/dev/null 2>&1 & # it waits for host 7
adding=$!
check "a second voter is added, and a third one is dead" await voters_are 2
pkill -P "$adding"
on 3 cluster leave >"$work/leave3" 2>&1 &
first=$!
on 6 cluster leave >"$work/leave6" 2>&1
wait "$first"
check "if both voters leave at once, one of them does" test "$(cat "$work"/leave? | grep -c "host left the cluster")" = 1
check "and the other one is refused" grep -q "can't leave the cluster: .*remaining voters are down" "$work"/leave?
grep -q "host left the cluster" "$work/leave3" && gone=3 stays=6 || gone=6 stays=3
check "the dead one doesn't delay that" await has_exited "$gone"
check "the last voter stays in the cluster" await is_alive "$stays" "$stays"
desires_vote() { store members --format json | jq -e ".[] | select(.name == \"h$stays\") | .desired_role != \"learner\"" >/dev/null; }
check "and keeps its role" desires_vote
finish
