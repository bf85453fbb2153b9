#!/bin/sh
# test: quick kvm
# What a panic does that the guest tells of: by default a crash, with its report and status.
. tests/lib/machine.sh

console_has() { ferry logs "$1" | tr -d '\r' | grep -q "$2"; }
state() { [ "$(ferry ps --format json | jq -r ".[] | select(.name == \"$1\") | .state")" = "$2" ]; }
panic() { # NAME MODE OPTION...
    name=$1 mode=$2
    shift 2
    ferry run --name "$name" --kernel "$GUEST" --append "test=crash mode=$mode" --memory 32M --debug-exit "$@"
}

says "a panic is a crash: report, status 4" 4 "*its kernel panicked*registers of vCPU 0*0x505*" panic boom panic
check "exit.json says so" jq -e '.reason == "crash" and .exit_status == 4 and (.crash_report | test("panicked"))' \
    "$FERRY_RUNTIME_DIR/boom/exit.json"
says "ignored, the guest goes on" 1 "*mode=panic known=3 survived*result=pass*" panic ignore panic --on-panic ignore
says "a crash kernel is never stopped" 1 "*mode=crash-kernel survived*result=pass*" panic kdump crash-kernel
says "said over and over, the guest goes on" 1 "*mode=panic known=3 survived*" panic storm "panic count=60" --on-panic ignore
check "and the log doesn't fill with it" sh -c 'n=$(grep -c "guest kernel panicked" "$0"); [ $n -ge 10 ] && [ $n -le 40 ] && grep -q "suppressing repeats for a minute" "$0"' \
    "$FERRY_RUNTIME_DIR/storm/log"
check "paused, it can be looked at" panic held panic --on-panic pause --detach
check "it is paused" await state held paused
says "ferry ps shows why" 0 "*held*paused (guest panicked)*" ferry ps
check "ferry why suggests a dump" eval 'ferry why held | grep -q "ferry dump held"'
require "it's saved and restored" eval 'ferry snapshot held "$work/held" && ferry restore "$work/held" --name copy --detach'
says "the copy shows the panic too" 0 "*copy*paused (guest panicked)*" eval 'ferry ps | grep copy'
ferry kill copy >/dev/null
check "resumed, it goes on" ferry resume held
ferry wait held >/dev/null 2>&1
check "to its end" console_has held "mode=panic known=3 survived"
panic dead "panic count=1000" --on-panic pause --detach >/dev/null
await state dead paused
says "stopping it doesn't wait for a shutdown" 0 "dead: stopped" ferry stop dead
check "reset, it starts again" panic again panic --on-panic reset --detach
twice() { [ "$(ferry logs again | grep -c "mode=panic now")" -ge 2 ]; }
check "more than once" await twice
ferry kill again >/dev/null
# It panics again each time it is resumed, until a client listens. At most ten panics a minute are reported.
panic repeated "panic count=1000" --on-panic pause --detach >/dev/null
ferry events repeated >"$work/events" 2>&1 &
listener=$!
heard() { grep -q 'guest-crashed' "$work/events" || { ferry resume repeated; false; }; }
check "the event tells" await heard
ferry kill repeated >/dev/null
wait $listener

panic endless "panic count=1000000000" --on-panic ignore --detach >/dev/null
await console_has endless "mode=panic now"
snapshots() { for i in 1 2 3 4 5 6 7 8; do ferry snapshot endless "$work/snapshot$i" || return; done; }
check "ignored panics don't disrupt a freeze" snapshots
finish
