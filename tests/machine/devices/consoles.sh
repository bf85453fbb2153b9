#!/bin/sh
# test: quick kvm network
# The console works in each new process of a machine, and never holds its user up. Devices report what their guest would miss.
. tests/lib/migration.sh
FERRY_RUNTIME_DIR=$work/a

has_printed() { ferry logs "$1" | grep -q "$2"; }
answers() {
    echo "$2" | socat -u - "UNIX-CONNECT:$FERRY_RUNTIME_DIR/$1/console.sock"
    await has_printed "$1" "$2"
}
require "a guest uses the virtio console" run hvc "console out=virtio"
await has_printed hvc ready
check "which answers" answers hvc first
ferry snapshot hvc now >/dev/null
ferry clone hvc --name copy >/dev/null 2>&1
check "also in a clone" answers copy cloned
ferry restore hvc now --yes >/dev/null
check "after a restore" answers hvc restored
receive b
ferry migrate copy "$place" --downtime 5s >/dev/null 2>&1
check "and after a migration" at b answers copy migrated

# This guest ignores the power button, and powers off when it is told to.
require "a guest is slow to shut down" run slow "input exit=s5"
await has_printed slow ready
ask slow '{"id": 1, "method": "reboot"}' >/dev/null
receive b
require "it migrates during a reboot" ferry migrate slow "$place" --downtime 5s
echo quit | socat -u - "UNIX-CONNECT:$work/b/slow/console.sock"
has_booted_again() { [ "$(ferry logs slow | grep -c ready)" = 2 ]; }
check "and comes back after its power-off" at b await has_booted_again

# ---- a reader that doesn't read ----
is_blocked() { grep -qs pipe_write /proc/"$(ferry ps --format json | jq '.[] | select(.name == "stuck") | .pid')"/task/*/wchan; }
mkfifo "$work/pipe"
exec 8<>"$work/pipe"
ferry run --kernel "$GUEST" --name stuck --memory 32M --append "test=console mode=bulk size=1M exit=none" >&8 2>"$work/errors" </dev/null &
require "a machine waits for the reader of its output" await is_blocked
says "ferry kill ends it without a signal" 0 "stuck: killed" ferry kill stuck
wait $!
check "and its process says so" grep -q killed "$work/errors"
free_name stuck
ferry run --kernel "$GUEST" --name stuck --memory 32M --append "test=console mode=bulk size=1M exit=none" >&8 2>"$work/errors" </dev/null &
require "another machine waits for that reader" await is_blocked
receive b
check "which doesn't hold up its migration" timeout 100 ferry migrate stuck "$place" --downtime 5s
exec 8>&-

# ---- serial numbers ----
long=serial=postgres-production
says "two disks can't have one serial number" 2 "*duplicate serial number 'postgres-production-'*" \
    run twins idle --disk "$work/a.img,size=1M,$long-data" --disk "$work/b.img,size=1M,$long-wal"
require "a machine has a disk" run one idle --disk "$work/a.img,size=1M"
says "nor can a new disk have another's ID as its number" 1 "*duplicate serial number 'disk0'*" ferry set one --disk "$work/b.img,size=1M,serial=disk0"
check "which leaves no file" not test -e "$work/b.img"

# ---- a deleted tap ----
skip_all_without_taps
ip tuntap add tap0 mode tap && ip link set tap0 up
require "a machine has a tap" run web net --net tap=tap0
await has_printed web ready
ip link delete tap0
check "its deletion is reported" await sh -c 'ferry info web | grep "net0 .*not connected: the tap device was deleted"'
says "also by ferry why" 0 "*net0 is disconnected*" ferry why web
ip tuntap add tap1 mode tap multi_queue
require "a guest has no driver for its tap" run blind idle --net tap=tap1,queues=2
says "which is there, although it is down" 1 "" sh -c 'ferry info blind | grep "not connected"'
ip link delete tap1
says "its deletion is reported, too" 0 "*not connected: the tap device was deleted*" ferry info blind
finish
