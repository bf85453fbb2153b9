#!/bin/sh
# test: quick kvm processor
# Sources whose CPU or version the target doesn't have: refused by name before the first page, or taken all the same.
. tests/lib/migration.sh

if ! command -v python3 >/dev/null; then
    skip_all "sources of other hosts and versions" "no python3 here"
fi
# between CHANGE: $place is the proxy's before a new receiver on b.
between() {
    receive b
    proxy=$(mktemp "$work/proxy.XXXXXX")
    python3 tests/machine/migrate/meddler.py "${place##*:}" "$1" >"$proxy" 2>&1 &
    echo $! >>"$work/receivers"
    await test -s "$proxy"
    place=tcp://127.0.0.1:$(head -1 "$proxy")
}
go() { at a ferry migrate p "$place" --downtime 3s; }
no_page() { [ "$(at a ferry migrate p --status --format json | jq .bytes)" = 0 ]; }

at a run p "pattern size=1M rate=20" >/dev/null
find_parts a p
between cpu
says "a CPU feature that the target lacks is named, with a model" 1 "*rejected*feature 'tbm'*--cpu host,-tbm*" go
check "before the first page" no_page
between width
says "so are wider addresses" 1 "*rejected*60 physical address bits*--cpu host,phys-bits=*" go
check "before the first page" no_page
between tsc
says "and the TSC's frequency" 1 "*rejected*guest*TSC*4294967295 kHz*" go
check "before the first page" no_page
between kvm
says "so is what KVM lacks" 1 "*rejected*bit 30 of CPUID 0x40000001*" go
check "before the first page" no_page
between version
says "another major version" 1 "*rejected*version*" go
between strange
says "a field of later, which matters" 1 "*rejected*'of_later'*" go
check "the machine runs on" is_at a p running
check "nothing is left at the target" nothing_left b p
between newer
check "a source with optional fields, keys and parts more is taken" go
check "and runs" await is_at b p running
at b ferry pause p >/dev/null
check "whole" pattern_holds b p
at b ferry resume p >/dev/null
check "and on" moves_on b p
finish
