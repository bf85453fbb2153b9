#!/bin/sh
# test: check kvm namespaces
# What lasts or changes all the time, over HTTPS: events from any host without gaps, and live
# numbers of machines on other hosts.
security=
. tests/lib/hosts.sh

facts 1 --listen-web 10.77.0.1:8443
facts 2 --listen-web 10.77.0.2:8443
check "two hosts form a cluster" hosts_start 2 1
on 1 cluster client-certificate alice --out "$work/alice" >/dev/null
for name in bob carol; do
    on 1 cluster client-certificate "$name" --out "$work/$name" --read-only >/dev/null
    web_client "$name" viewer
done
web_client alice operator
followers=
stop_followers() {
    for one in $followers; do
        kill "$one" 2>/dev/null
    done
}
at_exit stop_followers

web() { # HOST PATH [CURL-ARGUMENT...]
    one=$1 path=$2
    shift 2
    hub curl --silent --show-error --no-buffer --resolve "h$one:8443:10.77.0.$one" --cacert "$work/alice/ca.pem" \
        --header "Authorization: Bearer $(cat "$work/${client:-alice}/token")" "https://h$one:8443$path" "$@"
}
follow() { # FILE HOST PATH [CURL-ARGUMENT...]: prints events to a file until the test ends
    file=$1
    shift
    web "$@" >"$work/$file" 2>/dev/null &
    followers="$followers $!"
}
has_event() { # FILE JQ-CONDITION
    sed -n 's/^data: //p' "$work/$1" | jq -e -s "map(select($2)) | length > 0" >/dev/null 2>&1
}
last_id() {
    sed -n 's/^id: //p' "$work/$1" | tail -n 1
}

# ---- events ----
follow all 1 "/v1/events?since=1"
follow one 2 "/v1/events?name=web"
check "a stream begins with the revision that it continues from" await grep -q "^id: [0-9]" "$work/one"
on 1 vm create web --kernel "$guest" --append "test=idle" --memory 64M --host h1 --wait >/dev/null
on 1 vm create other --kernel "$guest" --memory 64M --stopped >/dev/null
check "events of machines arrive" await has_event all '.event == "state" and .name == "web" and .state == "running"'
check "also through another host" await has_event one '.event == "state" and .state == "running"'
check "those of hosts are older" await has_event all '.event == "host-joined" and .host == "h2"'
check "a filter leaves one machine" test "$(sed -n 's/^data: //p' "$work/one" | jq -r .name | sort -u)" = web
from=$(last_id all)
follow resumed 2 "/v1/events?since=1" --header "Last-Event-ID: $from"
on 1 vm stop web --wait >/dev/null
stopped='.event == "state" and .name == "web" and .state == "stopped"'
check "a client continues on another host" await has_event resumed "$stopped"
await has_event all "$stopped"
data_since() { # FILE REVISION
    sed -n 's/^data: //p' "$work/$1" | jq -c "select(.revision > $2)"
}
same_events() {
    [ "$(data_since all "$from")" = "$(data_since resumed 0)" ]
}
check "and gets every event once" await same_events
numbered_last() { # each number follows all events of its revision
    awk '/^data: / { match($0, /"revision":[0-9]+/); now = substr($0, RSTART + 11, RLENGTH - 11) + 0; if (now <= id) bad = 1 }
        /^id: / { id = $2 + 0 } END { exit bad }' "$work/all"
}
check "a number comes with the last event of its revision" numbered_last
says_status() { # STATUS WORDS HOST PATH
    [ "$(web "$3" "$4" --output "$work/answer" --write-out '%{http_code}' --max-time 20 2>/dev/null)" = "$1" ] && grep -q "$2" "$work/answer"
}
check "a revision of the future is an error" says_status 400 "revision 99999999 is in the future" 1 "/v1/events?since=99999999"
check "so is a word" says_status 400 "invalid store revision" 1 "/v1/events?since=now"
host_store compact "$from" >/dev/null
ferryd_kill 2
ferryd_start 2
is_compacted() {
    says_status 410 "no longer available" 2 "/v1/events?since=$((from - 1))"
}
check "a revision that is compacted gets a clear answer" await is_compacted
follow rest 2 "/v1/events?since=$from"
check "one that isn't still works after a restart of ferryd" await has_event rest "$stopped"

# ---- live numbers ----
on 1 vm start web --wait >/dev/null
runs_at() { # HOST: its numbers show the machine
    web "$1" /v1/hosts/h1/stats | jq -e '.cpus > 0 and .memory > 0 and (.samples.cpu_idle | length) > 0 and
        (.machines[] | .name == "web" and .state == "running" and .memory_used > 0)' >/dev/null
}
check "live numbers of a host" await runs_at 1
check "from any host" await runs_at 2
grows() {
    web 2 /v1/machines/web/stats | jq -e '.samples | (.time_ms | length) > 1 and (.cpu | length) == (.time_ms | length)' >/dev/null
}
check "a machine has a history" await grows
last=$(web 2 /v1/machines/web/stats | jq '.samples.time_ms[-1]')
check "of which later calls get the rest" test "$(web 2 "/v1/machines/web/stats?since_ms=$last" | jq ".samples.time_ms | all(. > $last)")" = true
check "an unknown host has none" says_status 404 "host 'h9' not found" 1 /v1/hosts/h9/stats
beats() {
    web 2 "/v1/machines/web/log?tail=1" | jq -e '.text | test("beat=.*\n$") and (split("\n") | length) == 2' >/dev/null
}
check "the log of a machine on another host" await beats
check "what slows it down" sh -c "echo '$(web 2 "/v1/machines/web/why?interval_ns=100000000")' | jq -e '.name == \"web\" and (.findings | length) > 0' >/dev/null"
# Each takes ten seconds. ferryd has twelve workers.
client=carol
for _ in $(seq 24); do
    web 1 "/v1/machines/web/why?interval_ns=10000000000" --write-out 'answered\n' --output /dev/null >>"$work/slow" 2>&1 &
    followers="$followers $!"
done
client=alice
slow_begins() {
    [ "$(pgrep -P "$(ferryd_pid 1)" -fc " why ")" -ge 2 ]
}
check "many slow requests of one client" await slow_begins
check "leave workers for others" test "$(web 1 /v1/machines | jq '.machines | length')" = 2
check "also for slow ones" test "$(web 1 "/v1/machines/web/why?interval_ns=1000000" | jq -r .name)" = web
check "which don't wait for them" test "$(grep -c answered "$work/slow")" -lt 12
# The control protocol has four threads for other hosts. Each request takes ten seconds.
for i in $(seq 12); do
    echo "{\"id\": $i, \"method\": \"vm.why\", \"params\": {\"name\": \"web\", \"interval_ns\": 9900000000}}"
done | hub "tests/cluster/tls_lines.py" "$(member_address 1)" ferry-control/1 "$work/carol" --lines 13 >"$work/lines" 2>&1 &
followers="$followers $!"
slow_lines_begin() {
    [ "$(pgrep -P "$(ferryd_pid 1)" -fc ":9900000000,")" -ge 2 ]
}
check "slow requests over the control protocol" await slow_lines_begin
check "leave threads for others" quiet hub "$ferry" vm ls --cluster "tls://$(member_address 1)" --certificates "$work/alice"
check "which don't wait for them either" test "$(grep -c '"result"' "$work/lines")" -lt 9
check "no migration is no error of the server" says_status 404 "no migration found" 2 /v1/machines/web/migration
web 1 /v1/machines/web/cpu --data '{"cpu_time": {"weight": 300}}' >/dev/null
check "the CPU time changes in the process" test "$(on 1 vm stats web --format json | jq -r '.vcpus[0].weight')" = 300
check "and in the record" test "$(web 2 /v1/machines/web | jq -c .description.cpu_time)" = '{"backend":"auto","weight":300}'
for action in pause resume reset; do
    state=running
    [ "$action" = pause ] && state=paused
    check "$action works from another host" test "$(web 2 "/v1/machines/web/$action" --request POST | jq -r .state)" = "$state"
done

# ---- the console ----
console() { # HOST MACHINE UNTIL [OPTION...]
    host=$1 machine=$2 until=$3
    shift 3
    hub timeout 60 "tests/cluster/web_console.py" "h$host" "10.77.0.$host:8443" "$machine" "$work/${client:-alice}" \
        "$until" "$@" >"$work/console" 2>&1
}
on 1 vm create talk --kernel "$guest" --append "test=input" --memory 64M --host h1 --wait >/dev/null
for host in 1 2; do
    check "the console through host $host begins with the last output" console "$host" talk "input ready"
    check "and takes input" console "$host" talk "line=\"hello $host\"" --send "hello $host
"
done
not_opened() { # STATUS [OPTION...]
    status=$1
    shift
    ! console 1 talk "" "$@" && grep -q "^$status" "$work/console"
}
check "a page of another server can't open it" not_opened 403 --origin https://elsewhere.example
check "but one of this server can" console 1 talk "input ready" --origin https://h1:8443
client=bob
check "nor can a client that may only read" not_opened 403
client=alice
in_audit() { # WHO RESULT
    on 1 cluster audit --format json | jq -e --arg who "$1" --arg result "$2" \
        'any(.method == "vm.console.connect" and .target == "talk" and .who == $who and .result == $result)' >/dev/null
}
check "the audit has who opened a console" in_audit "token 'alice'" "done"
check "and who tried to" in_audit "token 'bob'" refused
echo "{\"machine\": \"$(machine_field talk uuid)\", \"what\": \"console\"}" |
    hub tests/cluster/tls_lines.py "$(member_address 1)" ferry-stream/1 "$work/alice" --lines 1 >/dev/null
check "also with a certificate" in_audit "client 'alice'" "done"
proxies_of() { # MACHINE
    pgrep -P "$(ferryd_pid 1)" -f "__stream control $(machine_field "$1" uuid)" >/dev/null
}
check "a guest needn't take input" console 1 web "" --fill
left() {
    ! proxies_of web
}
check "whose console ends when its client leaves" await left
console 2 talk "" --stay &
stays=$!
await grep -q "input ready" "$work/console"
check "a process serves it" proxies_of talk
main=$(ferryd_pid 1)
if [ -e "/proc/$main/task/$main/children" ]; then # the kernel has CONFIG_PROC_CHILDREN
    check "which ferryd's main thread, that of the leases, hasn't started" test -z "$(cat "/proc/$main/task/$main/children")"
fi
on 1 vm stop talk --wait >/dev/null
wait "$stays"
check "it ends with the machine" grep -q "closed: 1001" "$work/console"
web 2 /v1/machines/talk/log >"$work/short"
check "which says who has ended it" test "$(machine_field talk reason | sed 's/shut down/powered off/')" = "it was powered off on request"
check "whose log stays" test "$(jq '.text | test("hello 2")' "$work/short")" = true
seq 200000 >>"$work/run1/$(machine_field talk uuid)/console.log"
web 2 "/v1/machines/talk/log?tail=100000" >"$work/long"
check "of a long one, the last lines" test "$(jq '.text | endswith("\n200000\n")' "$work/long")" = true
check "as far as there is space" test "$(jq '.text | length <= 524288 and test("^1[0-9]{5}\n")' "$work/long")" = true
check "a machine that never ran has none" says_status 409 "hasn't run yet" 2 /v1/machines/other/log

client=bob
check "who may only read can't pause" test "$(web 2 /v1/machines/web/pause --request POST | jq -r .status)" = 403
check "but sees the log" await beats
client=alice
finish
