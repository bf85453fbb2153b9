#!/bin/sh
# test: check kvm
# The target adopts a background command if the source fails at the switchover and never hands it over.
. tests/lib/migration.sh
. tests/lib/guest_program.sh
PATH=$DEFECTS:$PATH
use_fake_ssh
export FERRY_RUNTIME_DIR="$work/a" FERRY_IMAGE_DIR="$work/a/.images"
mkdir -m 700 "$work/a" "$work/b" "$work/c"
start_guest_programs "$work/a" "$work/b" "$work/c"
has_log() { at "$1" ferry logs "$2" | grep -q "$3"; } # HOST NAME PATTERN
is_idle() { [ -z "$(ferry_processes "$1")" ]; }

# The busy job's messages span several frames, so the switchover usually interrupts one.
require "a busy job runs" env FERRY_FAILURE_POINT=source-started:kill ferry run $command_image -d --name busy -- sh -c '
    i=0
    until [ -e enough ]; do
        step=$((i < 300000 ? 5000 : 1))
        seq $((i + 1)) $((i + step))
        i=$((i + step))
        sleep 0.05
    done
    until [ -e go ]; do sleep 0.1; done
    echo $((i + 1)) | tee last; exit 7'
ferry migrate busy b --disks copy --downtime 30s >"$work/output" 2>&1
require "it arrives although its source died" await is_at b busy running
: >"$guest_home/enough"

# Suspending the target's supervisor delays the handover, so the source still owns the machine when the link breaks.
helpers() { for pid in $(ferry_processes "$1"); do ! grep -qsx "$2" "/proc/$pid/comm" || echo "$pid"; done; } # HOST NAME
has_keeper() { [ -n "$(helpers c ferry-keeper)" ]; }
require "nothing remains on the source" await is_idle a
require "another job runs" env FERRY_FAILURE_POINT=source-before-freeze:stop ferry run $command_image -d --name cut -- sh -c '
    until [ -e linked ]; do sleep 0.1; done; echo linked; until [ -e go ]; do sleep 0.1; done; exit 6'
source=$(ferry ps --format json | jq '.[] | select(.name == "cut") | .pid')
ferry migrate cut c --disks copy --downtime 30s >"$work/output" 2>&1 &
require "its migration reaches the switchover" await stopped "$source"
await has_keeper
keeper=$(helpers c ferry-keeper)
at_exit "kill -CONT $keeper"
check "the target's supervisor is suspended" kill -STOP "$keeper"
kill -CONT "$source"
check "the machine leaves" await is_at a cut ended
: >"$guest_home/linked"
check "the source still records its output" await has_log a cut linked
check "--status reports the handover" [ "$(ferry migrate cut --status --format json | jq -r .phase)" = handover ]
says "ferry ps warns about it" 0 "*cut*still depends on this host*" ferry ps
says "a shutdown waits for it" 124 "" timeout 1 ferry stop --at-shutdown
check "the link breaks" kill -KILL "$(helpers a ferry-commands)"
check "which lets the shutdown finish" ferry stop --at-shutdown
kill -CONT "$keeper"

require "a quiet job runs" env FERRY_FAILURE_POINT=source-started:stop ferry run $command_image -d --name quiet \
    --out "$work/result" --report "$work/report" -- sh -c '
    echo early; until [ -e go ]; do sleep 0.1; done; echo late | tee result; exit 5'
require "and prints a line" await has_log a quiet early
source=$(ferry ps --format json | jq '.[] | select(.name == "quiet") | .pid')
ferry migrate quiet b --disks copy --downtime 30s >"$work/output" 2>&1 &
check "while its source hangs, the target reports the gap in the log" await has_log b quiet "earlier output"
says "and lists the command" 0 "*echo early*" at b ferry ps --format json
kill -CONT "$source"
check "a source that reappears lets go of the command" await is_idle a
require "an adopted command moves again" at b ferry migrate quiet c --disks copy --downtime 30s

: >"$guest_home/go"
says "the quiet job has its exit status" 5 "quiet: exited 5*" at c ferry wait quiet
says "and its later output" 0 "*warning:*output*late*" at c ferry logs quiet
says "and its results" 0 late cat "$work"/c/.results/quiet.*/out1
says "and its report" 0 5 jq .exit_status "$work"/c/.results/quiet.*/report.json
says "the job whose link broke has its exit status" 6 "cut: exited 6" at c ferry wait cut
says "the busy job has its exit status" 7 "busy: exited 7" at b ferry wait busy
at b ferry logs busy | sed 1d >"$work/log"
seq "$(cat "$guest_home/last")" | tail -c "$(wc -c <"$work/log")" >"$work/expected"
check "and its last line" has_log b busy "^$(cat "$guest_home/last")$"
check "and intact output since the switchover" cmp "$work/expected" "$work/log"
finish
