#!/bin/sh
# test: check kvm namespaces
# A stop, a restart and a restore are single operations, which the cluster finishes without their client.
security=
. tests/lib/hosts.sh

mkdir "$work/pool"
for i in 1 2; do facts $i --host-pool "data=$work/pool"; done
require "two hosts form a cluster" hosts_start 2 1

console() { on 1 logs "$1" 2>/dev/null; }
is_fresh() { machine_is "$1" running && console "$1" | tail -n 1 | grep -q " ready"; }
create() { # NAME TEST [OPTION]...
    name=$1 test=$2
    shift 2
    quiet on 1 vm create "$name" --wait --kernel "$guest" --append "test=$test" --memory 32M --host h2 "$@" &&
        await is_fresh "$name" && quiet on 1 set "$name" --any-host
}
was_pressed() { console "$1" | tail -n 1 | grep -q "presses="; }
begin() { on 1 cluster api "$@" --format json | jq -r .operation; }
operation_is() { on 1 cluster api operation.show "id=$1" --format json | jq -e "$2" >/dev/null; }
hour=3600000000000

# ---- the grace period ----
require "a guest needs many presses of its power button" create slow "power presses=1000"
stop=$(begin vm.stop name=slow timeout_ns=$hour)
await was_pressed slow
ferryd_kill 2
ferryd_start 2
was_pressed_again() { console slow | grep -q "presses=3"; }
check "it outlasts its host's stop timeout, and a restart of ferryd" await was_pressed_again
says "a second stop shortens the grace period" 0 "slow: killed" on 1 stop slow --timeout 100ms
check "the first stop says that the power was cut" operation_is "$stop" '.state == "done" and .power_cut'

# ---- restarts ----
quiet on 1 set slow --host h2 && quiet on 1 start slow && await is_fresh slow
restart=$(begin vm.restart name=slow timeout_ns=$hour)
await was_pressed slow
check "the desired state stays during a restart" test "$(machine_field slow desired)" = running
check "which isn't done while the old guest runs" operation_is "$restart" '.state == "running"'
says "the machine doesn't migrate meanwhile" 1 "*is restarting*" on 1 migrate slow h1
says "a kill overtakes the restart" 0 "slow: killed" on 1 kill slow
check "which is cancelled" operation_is "$restart" '.state == "cancelled"'

require "another guest ends at the second press" create web "power presses=2" --restart never
quiet on 1 set web --memory 48M --disk data:1M
restart=$(begin vm.restart name=web timeout_ns=$hour)
await was_pressed web
ferryd_kill 2
ferryd_start 2
check "a restart survives the death of the host's ferryd" await operation_is "$restart" '.state == "done" and (.power_cut | not)'
check "the machine has its changes, and its host" machine_runs_with web '.memory == 50331648 and .host == "h2"'
check "its guest has booted again" await is_fresh web
quiet on 1 set web --host h1
says "a restart takes the machine to the host where it fits" 0 "*web" on 2 restart web --timeout 0
check "where it runs" machine_runs_with web '.host == "h1"'

require "a guest ends at the first press" create once power
says "it is restarted" 0 "once" on 1 restart once --timeout 1h
await is_fresh once
python3 -c 'import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect(sys.argv[1]); s.sendall(b"{\"id\": 1, \"method\": \"power-button\"}\n"); s.makefile().readline(); s.recv(1000)' \
    "$work/run2/$(machine_field once uuid)/control.sock"
check "and stays off when it switches itself off afterwards" await machine_is once stopped

# ---- unexpected shutdowns ----
terminate() { kill -TERM "$(pgrep -of "/ferry-machine $(machine_field "$1" uuid) ")"; }
quiet on 1 set once --host h2 && quiet on 1 start once && await is_fresh once
epoch=$(machine_field once epoch)
terminate once
check "a guest that a signal shut down is restarted" await machine_runs_with once ".epoch > $epoch"
quiet on 1 kill once
await is_fresh web
terminate web
await was_pressed web
quiet on 1 set web --any-host
check "another one migrates during its shutdown" quiet on 1 migrate web h2
echo '{"id": 1, "method": "power-button"}' | quiet socat -t 20 - "UNIX-CONNECT:$work/run2/$(machine_field web uuid)/control.sock"
check "and is reported, because its policy is never to restart" await status_warns "'web' is stuck.*shut down by a signal"

# ---- restores ----
require "a machine has a disk" create db disks --disk data:1M
quiet on 1 snapshot db good && quiet on 1 set db --memory 48M
check "a restore leaves pending changes for later" quiet on 1 restore db good --yes
check "so the guest continues" machine_runs_with db '.memory == 33554432 and .next.memory == 50331648'
check "and doesn't boot" not grep -q " ready" "$work/run2/$(machine_field db uuid)/console.log"
quiet on 1 kill db && quiet on 1 set db --host h2 && quiet on 1 cluster drain h2
restore=$(begin vm.restore name=db snapshot=good)
says "a restore that waits keeps its snapshot" 1 "*'db' is being restored from snapshot*" on 1 snapshot rm db good
quiet on 1 cluster api vm.restore name=db snapshot=good disks_only=true
says "a start doesn't join a restore that ends with a stop" 1 "*being restored*" on 1 start db
quiet on 1 stop db && quiet on 1 cluster undrain h2 && quiet on 1 start db
check "after a stop and a start, it doesn't count as done" operation_is "$restore" '.state == "cancelled"'

# ---- a process that hangs ----
pid=$(pgrep -f "ferry-machine $(machine_field db uuid) " | head -n 1)
kill -STOP "$pid"
# The agent's own questions would fill the backlog within a minute.
python3 -c 'import socket, sys
for _ in range(100):
    client = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    client.connect_ex(sys.argv[1])' "$work/run2/$(machine_field db uuid)/control.sock"
says "a stop can't end a process that hangs, and says so" 1 "*isn't responding*ferry kill*" on 1 stop db
says "the host's list doesn't hang with it" 0 "*" on 2 ps
says "another host kills a machine whose process hangs" 0 "db: killed" on 1 kill db
check "the process is gone" await not test -s "/proc/$pid/cmdline"

# ---- a deleted disk ----
head -c 1M /dev/urandom >"$work/pool/only.img"
require "a machine has a file as its disk" create only power --disk data:only.img,format=raw
rm "$work/pool/only.img"
stop=$(begin vm.stop name=only)
check "after the file's deletion, a stop fails" await operation_is "$stop" '.state == "failed" and (.message | test("deleted disk"))'
says "a start says why it can't" 1 "*only copy of a deleted disk*" on 1 start only
says "the host's shutdown names the machine" 1 "*(only)*deleted disk*" on 2 cluster shutdown
says "its removal says what is lost" 0 "warning: only: *data loss*" on 1 rm --force only
check "no machine ran twice" check_traces
finish
