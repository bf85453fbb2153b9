#!/bin/sh
# test: check kvm namespaces leases
# The status, the lists, the events and the metrics show the same verdict of each machine, host and backup schedule.
. tests/lib/hosts.sh
lease_times="--lease 6s --deadline 5s --stop 500ms --renew 500ms"

facts 1 --metrics 127.0.0.1:7002
require "two hosts form a cluster" hosts_start 2 1

create() { on 1 vm create "$@" --wait --kernel "$guest" --append "test=idle" --memory 16M; }
signal() { kill "-$1" $(pgrep -f "ferry-machine $(machine_field "$2" uuid) "); }
status_is() {
    on 1 cluster status >"$work/status"
    [ $? = "$1" ]
}
metrics() { ip netns exec "$net-1" curl -s --noproxy '*' http://127.0.0.1:7002/metrics; }
last_event_is() { # KIND NAME VERDICT
    [ "$(on 1 events --since 1h --once --format json |
        jq -r --arg name "$2" 'select(.event == "verdict" and (.host // .schedule // .name) == $name).verdict' | tail -n 1)" = "$3" ]
}
listed() { # KIND NAME
    case $1 in
    machine) on 1 vm ls --format json | jq -r ".[] | select(.name == \"$2\").verdict" ;;
    host) on 1 cluster hosts --format json | jq -r ".[] | select(.name == \"$2\").verdict" ;;
    schedule) on 1 backup schedule ls --format json | jq -r '.[0].verdict' ;;
    esac
}
all_say() { # KIND NAME VERDICT WORDS
    phrase=$3
    [ "$3" != unknown ] || phrase="in an unknown state"
    [ "$(listed "$1" "$2")" = "$3" ] && status_is 3 && grep -q "$1 '$2' is $phrase: .*$4" "$work/status" &&
        metrics | grep -qxF "ferry_verdict{kind=\"$1\",name=\"$2\",verdict=\"$3\"} 1" && last_event_is "$@"
}
all_is_fine() { status_is 0 && ! metrics | grep -q '^ferry_verdict' && last_event_is "$1" "$2" fine; }

# ---- machines ----

quiet create frozen --host h1
signal STOP frozen # the agent needs a while to notice that
truncate -s 1M "$shared/exported"
qemu-nbd --format raw --read-only --persistent --shared 4 --socket "$shared/nbd.sock" "$shared/exported" &
server=$!
at_exit "kill -KILL $server"
await test -S "$shared/nbd.sock"
require "a guest has an NBD disk" quiet on 1 vm create reader --host h1 --wait --kernel "$guest" --append test=disks --memory 32M \
    --disk "nbd+unix:///?socket=$shared/nbd.sock,ro"
reader=$work/run1/$(machine_field reader uuid)
await grep -q "disks ready" "$reader/console.log"
kill -STOP $server
echo "tag=1 do=list" | quiet socat - "UNIX-CONNECT:$reader/console.sock"
quiet create once --host h1 --restart never
signal KILL once
check "a machine that its agent has given up is stuck" await all_say machine once stuck "won't restart"
says "also in the table" 0 "*once*stopped*stuck: it failed*" on 1 vm ls
quiet on 1 vm stop once
check "until a stop accepts that" await last_event_is machine once fine

quiet on 1 vm create huge --kernel "$guest" --memory 900G
check "a machine without a host is stuck" await all_say machine huge stuck "isn't assigned to a host"
quiet on 1 vm delete huge --wait

# ---- a host without ferryd ----

quiet create web --host h2
quiet on 1 vm set web --any-host
quiet create plain --host h2 --no-ha
require "a machine with a deadline runs on h2" await machine_runs_with web .deadline
ferryd_kill 2
check "a host without ferryd is stuck" await all_say host h2 stuck "ferryd is down"
check "its machines are unknown" await all_say machine web unknown "ferryd on host"
check "also in their state" machine_is web unknown
signal KILL web
sleep 12 # the heartbeat's patience, and a lease
check "the host keeps its lease for its last machine" test "$(machine_field plain state)" = unknown
signal KILL plain
check "when all have died, they start elsewhere" await machine_runs_off web h2 1
check "except one without a deadline" await all_say machine plain stuck "declare-dead"

# ---- a disk that hangs ----

check "a guest that waits for its disk is stuck" await all_say machine reader stuck "disk0 is hanging"
kill -CONT $server
check "until the storage responds" await last_event_is machine reader fine
quiet on 1 rm --force --yes reader

# ---- a process that hangs ----

check "a process that hangs has a state of its own" await machine_is frozen hung
check "and is stuck" await all_say machine frozen stuck "isn't responding"
signal CONT frozen
check "until it answers again" await machine_is frozen running

# ---- a host that has left ----

quiet on 1 vm set once --away host:h2
quiet on 1 cluster declare-dead h2 --yes
quiet on 1 vm delete plain --wait
require "the host is removed" await quiet on 1 cluster remove h2
check "a stopped machine whose rule names it is stuck" await all_say machine once stuck "host 'h2'"
check "also when it is read alone" test "$(machine_field once verdict) $(machine_field web verdict)" = "stuck fine"
quiet on 1 vm set once --no-rules
check "without that rule, all is fine" await all_is_fine machine once

quiet on 1 vm restart web --timeout 10m --no-wait # the guest ignores its power button
check "a restart is in progress" test "$(listed machine web)" = in-progress
check "which doesn't degrade the cluster" status_is 0
quiet on 1 vm restart web --timeout 1s

# ---- a schedule ----

if command -v restic >/dev/null; then
    quiet on 1 backup repository add "$work/backups"
    mv "$work/backups" "$work/unmounted"
    quiet on 1 backup schedule web --every hour --to "$work/backups"
    check "a schedule whose backups fail is stuck" await all_say schedule "web to $work/backups" stuck "backup of .* failed: repository .* not found"
else
    skip "a schedule whose backups fail" "restic is missing"
fi
check "no machine ran twice" check_traces
finish
