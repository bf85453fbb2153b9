#!/bin/sh
# test: check namespaces
# Members come, go and are replaced while clients are at work; tokens; snapshot and restore; leases.
. tests/lib/members.sh
ferryd=$build/tests/cluster/faulty_disk

require "a cluster of three comes up" cluster_start 3
for i in 1 2 3; do member_kill $i; done
member_start 2
member_start 3
check "after a power failure, a majority needs neither the first member nor a snapshot" await store put outage over
member_start 1
await voters_are 3
lead=$(leader)
crowd_start "$(member_address "$lead")" 1100
check "a thousand idle connections don't keep others out" store put crowd idle
crowd_end
crowd_start "$(member_address "$lead")" 40 --frame 15000000
check "frames that don't end have a limit together" memory_is_below "$(member_pid "$lead")" 400
check "and others are served" store put crowd slow
crowd_end
# Otherwise votes would wait on it after the cut, until TCP tries again: for as long as the cut took.
cut_is_noticed() {
    grep -q "lost connection to member .*: connection timed out" "$work/log$lead"
}
lead=$(leader)
isolate "$lead"
check "a connection that is cut ends during the cut" await cut_is_noticed
heal
member_kill "$(leader)"
check "so the others elect a leader after it" store put cut healed
for i in 1 2 3; do
    kill -0 "$(member_pid $i)" 2>/dev/null || member_start $i
done

network_add 4
network_add 5
member_is_gone() {
    ! kill -0 "$(member_pid "$1")" 2>/dev/null
}

history_start 15 1
sleep 1
cluster_join 4
cluster_join 5
check "two more join while clients work" await voters_are 5
store members remove m1 m2
check "two are removed in one step" await voters_are 3
check "a removed member ends by itself" await member_is_gone 1
check "and so does the other" await member_is_gone 2
rm -rf "$work/data1" "$work/data2"
cluster_join 1
cluster_join 2
check "two new ones take their places" await voters_are 5
history_end "members come and go"

# Asked for by a host whose clock is at 1970.
token=$(hub python3 "$root/tests/cluster/store_requests.py" token "$(member_address "$(leader)")")
rm -rf "$work/dataX"
used() { # the token is used up by this
    ip netns exec "$net-1" "$ferryd" --store-only --data "$work/dataX" --name x --listen-peer \
        10.77.0.1:7900 --listen-client 10.77.0.1:7901 --insecure --join "$1@$(addresses)" \
        >"$work/logX" 2>&1 &
    pidX=$!
}
used "$token"
check "a token admits one" await voters_are 6
kill -KILL "$pidX"
id=$(store members --format json | jq -r '.[] | select(.name == "x") | .id')
store members remove "$id"
check "and its member goes" await voters_are 5
rm -rf "$work/dataX"
used "$token"
wait "$pidX"
check "and no second one" grep -q "token is invalid, expired or already used" "$work/logX"

lease=$(store lease grant --ttl 3s --format json | jq .lease)
store put leased value --lease "$lease" >/dev/null
lease_lives() {
    store get leased >/dev/null
}
check "a leased key is there" lease_lives
lease_over() {
    ! store get leased >/dev/null 2>&1
}
check "and goes with its lease" await lease_over

lease=$(store lease grant --ttl 5s --format json | jq .lease)
store put leased value --lease "$lease" >/dev/null
one=$(leader)
member_kill "$one"
renewed() {
    store lease renew "$lease" >/dev/null 2>&1
}
check "a lease is renewed at a new leader" await renewed
check "and its key is still there" lease_lives
member_start "$one"
check "without renewals it goes" await lease_over

store put kept value >/dev/null
hub "$ferry" cluster store snapshot "$work/saved" --store "$(member_address "$(leader)")"
"$ferry" cluster store restore "$work/saved" --data "$work/restored" --name r --peer 10.77.0.3:7800 \
    --client 10.77.0.3:7801
ip netns exec "$net-3" "$ferryd" --store-only --data "$work/restored" --name r --listen-peer \
    10.77.0.3:7800 --listen-client 10.77.0.3:7801 --insecure >"$work/logR" 2>&1 &
restored=$!
has_key() {
    [ "$(hub "$ferry" cluster store get kept --store 10.77.0.3:7801 2>/dev/null)" = value ]
}
check "a snapshot becomes a new cluster with the same keys" await has_key
one_member() {
    [ "$(hub "$ferry" cluster store members --format json --store 10.77.0.3:7801 | jq length)" = 1 ]
}
check "of one member" one_member
kill -KILL "$restored"
wait "$restored" 2>/dev/null
is_sound() {
    "$ferry" cluster store check "$work/restored" >/dev/null
}
check "and its directory is sound" is_sound

# The cluster's version of commands is raised when the last member understands the newer one.
version_is() {
    [ "$(store status --format json | jq .cluster_version)" = "$1" ]
}
export FERRY_TEST_COMMANDS=2
for i in 1 2 3 4; do
    member_kill "$i"
    member_start "$i"
    await voters_are 5
    await store put step "$i" >/dev/null
done
check "newer commands wait for the last member" version_is 1
member_kill 5
member_start 5
check "and are used when it has come" await version_is 2
export FERRY_TEST_COMMANDS=1
member_kill 5
member_start 5
check "a member that is too old says so and stops" await member_is_gone 5
check "in words" grep -q "same version as the other members" "$work/log5"
unset FERRY_TEST_COMMANDS
finish
