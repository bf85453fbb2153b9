#!/bin/sh
# test: check kvm namespaces leases
# What people follow: events by revision, from any host and also afterwards; logs and consoles.
. tests/lib/hosts.sh

# ferryd starts machines with the ferry-machine beside it. Here that one is slow, as on a busy host.
mkdir "$work/slow"
cp "$ferryd" "$build/ferry-heartbeat" "$work/slow"
printf '#!/bin/sh\nsleep 1\nexec "%s" "$@"\n' "$build/ferry-machine" >"$work/slow/ferry-machine"
chmod +x "$work/slow/ferry-machine"
ferryd=$work/slow/ferryd

events_pid=
require "three hosts form a cluster" hosts_start 3
on 2 vm events --format json >"$work/stream" 2>&1 &
events_pid=$!
answers() { # WORDS COMMAND...
    words=$1
    shift
    "$@" >"$work/output" 2>&1 && grep -q "$words" "$work/output"
}
judge() { jq -e -s "$@" >/dev/null; }
stream_has() { # JQ-CONDITION
    jq -e -s "map(select($1)) | length > 0" "$work/stream" >/dev/null 2>&1
}
uuid=$(on 1 vm create web --kernel "$guest" --append "test=idle" --memory 64M --host h1 --wait)
on 1 vm create other --kernel "$guest" --memory 64M --stopped >/dev/null
check "a start is followed from another host" await stream_has \
    '.event == "state" and .name == "web" and .state == "running" and .host == "h1"'
check "who owns it too" stream_has '.event == "owner" and .stage == "started" and .epoch == 2'
revision=$(jq -s 'map(.revision) | max' "$work/stream")
on 3 vm stop web --wait >/dev/null
check "a stop as well" await stream_has '.event == "desired" and .desired == "stopped"'
await stream_has '.event == "state" and .state == "stopped"'
check "events come in order, each once" judge \
    '(map(.revision) | . == sort) and (length == (map([.revision, .uuid, .event]) | unique | length))' "$work/stream"
on 3 vm start web --wait >/dev/null
check "slow starts aren't reported as deaths" judge \
    'map(select(.event == "state" and .state == "starting")) | length > 0 and all(.reason == "")' "$work/stream"
on 3 vm events web --since "$revision" --once --format json >"$work/later"
check "events after a revision can be read later" judge \
    'map(select(.event == "desired") | .desired) == ["stopped", "running"]' "$work/later"
check "of one machine only, if that is asked for" judge 'all(.name == "web")' "$work/later"
on 1 vm events --since 1 --once >"$work/text"
time="[0-9]*-[0-9]*-[0-9]* [0-9:]* UTC "
check "as a sentence, with the time" grep -q "^$time web is running on h1$" "$work/text"
on 2 vm events web --since 1h --once >"$work/hour"
check "events of the last hour" grep -q "^$time web is running on h1$" "$work/hour"
check "but no older ones" test -z "$(on 2 vm events web --since 1ms --once)"
check "no secret is in it" sh -c "! grep -q token '$work/stream'"

# ---- a start that fails ----
cp "$guest" "$work/kernel"
on 1 vm create broken --kernel "$work/kernel" --memory 64M --restart never --stopped >/dev/null
rm "$work/kernel"
on 1 vm start --no-wait broken >/dev/null 2>&1
check "a start without its kernel fails" await machine_is broken failed
check "there is nothing left to stop" on 1 vm stop broken --wait --timeout 30s

# ---- on the machine's host ----
check "ferry ps has the name of the cluster" sh -c "'$ferry' ps --runtime-dir '$work/run1' | grep -q '^web  *running'"
check "ferry ps --quiet leaves it out" test -z "$("$ferry" ps --quiet --all --runtime-dir "$work/run1")"
strace -f -qq -e trace=connect,sendto -s 300 -o "$work/calls" -p "$(heartbeat_pid 1)" &
tracer=$!
renewed() { [ "$(grep -c lease.renew "$work/calls")" -ge 10 ]; }
check "a machine gets its deadlines" await renewed
kill "$tracer"
wait "$tracer" 2>/dev/null
check "without new connections" sh -c "! grep -q -e control.sock -e lease.sock '$work/calls'"
check "on a terminal, another host's mentions the cluster" \
    sh -c "script -qec \"'$ferry' ps --runtime-dir '$work/run2'\" /dev/null | grep -q '1 more running .*ferry vm ls'"

# ---- commands without `vm` ----
check "a machine of the cluster needs no other command" answers "^web: paused" on 1 pause web
check "nor to be resumed" answers "^web: running" on 1 resume web
check "other hosts find it, too" test "$(on 2 inspect web | jq -r .host)" = h1
check "one that runs isn't removed" refuses "'web' is running. Stop it first" on 2 rm web
check "an option for machines of one host is refused" refuses "cluster machine.*--attach doesn't apply" on 2 start --attach web
check "without a name, the events are those of the cluster" grep -q "^$time web is running on h1$" - <<END
$(on 2 events --since 1h --once)
END
mkdir "$work/run2/web" && touch "$work/run2/web/lock" # a machine of this host that has stopped
check "a name that the host also has is an error" refuses "'web' is ambiguous: use .ferry vm pause." on 2 pause web
check "\`ferry vm\` means that of the cluster" test "$(on 2 vm inspect web --format json | jq -r .uuid)" = "$uuid"
check "and --cluster none that of the host" refuses "'web' is not running" on 2 pause web --cluster none
rm -r "$work/run2/web"
on 2 vm create brief --kernel "$guest" --append test=idle --memory 64M --wait >/dev/null
strace -qq -s 200 -e trace=sendmsg,sendto,write -o "$work/waits" \
    "$ferry" wait brief --runtime-dir "$work/run1" >"$work/brief" 2>&1 &
waiter=$!
check "a command waits for a change of the records" await grep -qs 'event.wait.*changed..:[1-9]' "$work/waits"
last_change() { on 1 cluster api event.wait changed="$1" --format json | jq .changed; }
changed=$(last_change 0)
check "ferryd also answers without one" test "$(last_change "$changed")" -ge "$changed"
wait_for_text() { # not by `ferry cluster api`, which checks parameters itself
    echo '{"id": 1, "method": "event.wait", "params": {"changed": "1"}}' | socat -t 30 - "UNIX-CONNECT:$work/run1/.ferryd.sock" |
        grep -q 'invalid-params.*must be an integer'
}
check "and checks the parameter" wait_for_text
check "a machine is killed" answers "^brief: killed" on 3 kill brief
wait "$waiter"
check "who waits for its end sees it" grep -q "^brief: stopped" "$work/brief"
check "that was a change" test "$(last_change "$changed")" -gt "$changed"
check "it starts again" answers "^brief$" on 3 start brief
check "and runs when the command returns" test "$(machine_field brief state)" = running
check "the same for its end" answers "^brief: [a-z]*ed$" on 1 stop brief
check "then it can be removed" quiet on 1 rm brief

logged() { on 1 vm logs web | grep -q "beat="; }
check "logs show the guest's console" await logged
check "the last line alone" test "$(on 1 vm logs web --tail 1 | awk 'END { print NR }')" = 1
check "and ferry's own" sh -c "'$ferry' vm logs web --vmm --runtime-dir '$work/run1' | grep -q ."
on 1 vm console web </dev/null >"$work/console" 2>&1 &
console_pid=$!
check "so does the console" await grep -q "beat=" "$work/console"
on 2 vm logs web >"$work/output" 2>&1
check "elsewhere, without TLS, it says where to ask" grep -q "host 'h1': .*no host certificates.*on that host" "$work/output"
on 1 vm logs other >"$work/output" 2>&1
check "one that is on no host gets that error" grep -q "assigned to a host" "$work/output"

on 1 vm stop web --wait >/dev/null
check "its log is there after its end" answers "beat=" on 1 vm logs web
on 1 vm start web --wait >/dev/null
check "and as that of the previous run after a start" answers "beat=" on 1 vm logs web --previous
check "also for the API" answers "beat=" on 1 cluster api vm.log name=web previous=true
on 1 vm delete web --wait >/dev/null
check "a deletion is an event" await stream_has ".event == \"gone\" and .uuid == \"$uuid\""
daemons_kill 2
has_exited() { ! kill -0 "$events_pid" 2>/dev/null; }
check "a stream ends with its ferryd" await has_exited
host_events() { # EVENT HOST
    on 1 vm events --since 1 --once --format json | jq -e -s "map(select(.event == \"$1\" and .host == \"$2\")) | length > 0" >/dev/null
}
check "a host that has joined is an event" host_events host-joined h3
check "and one that is lost" await host_events host-dead h2
kill "$console_pid" 2>/dev/null

on 1 vm create last --kernel "$guest" --append test=idle --memory 64M --host h1 --no-ha --wait >/dev/null
ferryd_kill 1
check "without ferryd, the machine's name on this host helps" \
    refuses "'last'.*cluster isn't responding.*UUID instead: [0-9a-f-]*$" on 1 kill last
check "and another host's machine isn't simply reported as missing" refuses "cluster isn't responding" on 1 info remote
finish
