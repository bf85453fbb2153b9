#!/bin/sh
# test: quick kvm
# A migration and a snapshot write the host's cache back while the guest runs. An error of such a flush reaches the guest.
. tests/lib/migration.sh

flushes() { printf %s "$1" | dd of="$work/order" conv=notrunc status=none; } # h: held, f: fail, p: pass
start() { # NAME DISK
    (export FERRY_DEBUG_FLUSHES="$work/order" LD_PRELOAD="$build/tests/machine/migrate/hold_flush.so ${LD_PRELOAD:-}" &&
        at a run "$1" disks --disk "$2") && await grep -q 'disks ready' "$work/a/$1/console.log"
}
writes() { # HOST NAME FLUSH
    PYTHONPATH=tests/lib python3 -c "import disk_guest
disk_guest.Guest('$work/$1/$2').ask('do=write disk=disk0 at=0 count=8 value=7 flush=$3')"
}
waits_for_storage() { at a ferry migrate "$1" --status --format json | jq -e .waits_for_storage; }
begin() { receive b && at a ferry migrate "$1" "$place" --downtime 10s --detach; }
flushes p

require "a machine has a shared disk" start web "$work/disk,size=4M"
flushes h
require "its migration begins" begin web
check "and waits for the storage" await waits_for_storage web
check "while the guest runs and writes" writes a web 0
flushes p
check "then it arrives" await is_at b web running
at b ferry kill web >/dev/null

require "another machine" start db "$work/other,size=4M"
flushes h
require "its migration begins" begin db
await waits_for_storage db
flushes f
check "a flush that fails ends the migration" await phase_is a db failed
flushes p
await gone "$receiver"
receive b
says "the next one doesn't take the error from the guest" 1 "*flush disk*other*Input/output error*" at a ferry migrate db "$place"
says "the guest's next flush reports it" 1 "*had 1 I/O errors*" writes a db 1
await gone "$receiver"
receive b
check "then the machine migrates" at a ferry migrate db "$place" --downtime 10s
at b ferry kill db >/dev/null

require "a third machine" start third "$work/third,size=4M"
flushes f
says "a snapshot flushes early, too" 1 "*flush disk*third*" at a ferry snapshot third --file "$work/third.snap"
says "and leaves the error to the guest" 1 "*had 1 I/O errors*" writes a third 1
at a ferry kill third >/dev/null
finish
