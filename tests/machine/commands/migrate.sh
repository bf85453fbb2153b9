#!/bin/sh
# test: check kvm
# The streams of commands continue through migrations, and ferry run ends its machine on any host.
. tests/lib/migration.sh
. tests/lib/guest_program.sh
use_fake_ssh
export FERRY_RUNTIME_DIR="$work/a" FERRY_IMAGE_DIR="$work/a/.images"
mkdir -m 700 "$work/a" "$work/b"
start_guest_programs "$work/a" "$work/b"
has_more_than() { [ "$(stat -c %s "$work/output")" -gt "$1" ]; }
flows() { await has_more_than $(($(stat -c %s "$work/output") + 300000)); }
machines_on() { at "$1" ferry ps -a --format json | jq length; }
has_forwarder() {
    for pid in $(grep -lsx ferry-commands /proc/[0-9]*/comm | cut -d/ -f3); do
        ! is_ours "$pid" || return 0
    done
    return 1
}

: >"$work/output"
while [ ! -e "$work/enough" ] && head -c 50000 /dev/urandom; do sleep 0.02; done | tee "$work/input" |
    ferry run $command_image --rm -i --name job --out "$work/result" -- sh -c 'cat; echo done >result; exit 7' >"$work/output" &
client=$!
here=a
for there in b a b; do
    require "data flows on $here" flows
    FERRY_IMAGE_DIR=$work/$here/.images
    require "the machine migrates to $there" at $here ferry migrate job $there --disks copy --downtime 10s
    here=$there
done
check "data still flows" flows
check "through forwarders" has_forwarder
says "the new host runs commands, too" 0 "hello" at b ferry exec job echo hello
: >"$work/enough"
wait $client
says "the status and the files arrive" 0 "7 done" echo $? "$(cat "$work/result")"
check "no byte is lost or repeated" cmp "$work/input" "$work/output"
says "neither host has the machine any more" 0 "0 0" echo "$(machines_on a)" "$(machines_on b)"
check "and the forwarders have ended" await not has_forwarder

ferry run $command_image --name plain -- sh -c ': >waits; until [ -e go ]; do sleep 0.1; done; echo late; sleep 1000' >"$work/output" &
client=$!
await test -e "$guest_home/waits"
receive b
require "a machine migrates without TLS" ferry migrate plain "$place" --downtime 10s
: >"$guest_home/go"
check "its output arrives" await grep -q late "$work/output"
kill -KILL $client
check "and it ends with its killed client" await is_at b plain ended

rm "$guest_home/waits" "$guest_home/go"
ferry run $command_image --rm --name suspended -- sh -c ': >waits; until [ -e go ]; do sleep 0.1; done; exit 5' &
client=$!
await test -e "$guest_home/waits"
kill -STOP $client
require "a machine migrates while its client is suspended" ferry migrate suspended b --disks copy --downtime 10s
: >"$guest_home/go"
kill -CONT $client
wait $client
says "the client still gets the status" 0 5 echo $?
check "and removes the machine" not at b ferry inspect suspended

rm "$guest_home/go"
require "a command runs in the background" ferry run $command_image -d --name back -- \
    sh -c 'echo early; until [ -e go ]; do sleep 0.1; done; echo late; exit 5'
require "its machine migrates" ferry migrate back b --disks copy --downtime 10s
FERRY_IMAGE_DIR=$work/b/.images
require "and returns" at b ferry migrate back a --disks copy --downtime 10s
: >"$guest_home/go"
says "the first host has the status" 5 "back: exited 5" ferry wait back
says "and the output" 0 "early?late" ferry logs back

rm "$guest_home/go"
FERRY_IMAGE_DIR=$work/a/.images
require "a job has a restart policy" ferry run $command_image -d --name again --restart on-failure -e WORD=hush -- \
    sh -c 'until [ -e go ]; do sleep 0.1; done; echo "$WORD" | tee -a runs'
require "it migrates" ferry migrate again b --disks copy --downtime 10s
: >"$guest_home/go"
says "and succeeds" 0 "again: exited 0" at b ferry wait again
FERRY_IMAGE_DIR=$work/b/.images
says "so the target doesn't start it again" 1 "*is not running*" at b ferry wait --ready again
require "but its user can" at b ferry start again
says "with its command and variables" 0 hush at b ferry logs -f again
says "which has then run twice" 0 "hush?hush" cat "$guest_home/runs"

FERRY_IMAGE_DIR=$work/a/.images
require "a server runs" ferry run $command_image -d --name server -e WORD=hush -- sh -c '[ ! -e stop ] || exec echo "$WORD"; sleep 1000'
receive b --detach
require "it migrates to a plain receiver" ferry migrate server "$place" --disks copy --downtime 10s
at b ferry kill server >/dev/null
: >"$guest_home/stop"
FERRY_IMAGE_DIR=$work/b/.images
says "with its command" 0 hush at b ferry start --attach server
finish
