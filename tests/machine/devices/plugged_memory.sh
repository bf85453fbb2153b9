#!/bin/sh
# test: quick kvm
# test[rare]: check kvm -- rare
# test[hanging]: check kvm -- hanging
# virtio-mem: a guest gets exactly the memory that was requested, keeps its contents through migrations, snapshots and
# restores, and returns it to the host. The guest exits as soon as it finds a wrong page.
. tests/lib/migration.sh

export FERRY_RUNTIME_DIR="$work/a"
name=m
start() { # APPEND OPTION...
    start_append=$1
    shift
    ferry kill m >/dev/null 2>&1
    ferry wait m >/dev/null 2>&1
    free_name m
    ferry run --name m --detach --kernel "$GUEST" --append "test=memory $start_append" --memory 64M --debug-exit "$@"
}
size_of() { echo $(((64 + 128 * $1) << 20)); } # BLOCKS
resize() { ask "$name" "{\"id\": 1, \"method\": \"resize\", \"params\": {${1:+\"memory\": $1}}}"; }
request() { resize "$(size_of "$1")" | jq -e .result; }
is_rejected() { resize "$1" | jq -e .error; }
reports() { resize "" | jq -e ".result.memory.$1 == $(size_of "$2")" >/dev/null; } # MEMBER BLOCKS
lines() { grep -c "$1" "$FERRY_RUNTIME_DIR/$name/console.log"; }
printed() { [ "$(lines "$1")" -gt "${2:-0}" ]; }
printed_or_stopped() { printed "$@" || printed result=; }
verifies() { # BLOCKS
    await printed_or_stopped "blocks=$1" $(($(lines "blocks=$1") + 1)) && ! printed result= && reports actual "$1" && return
    tail -3 "$FERRY_RUNTIME_DIR/$name/console.log"
    return 1
}
resizes() { request "$1" && verifies "$1"; }
resident() { ferry stats m --format json | jq '.memory.process_resident_bytes / 1048576 | floor'; }
writable() { awk '/^VmData/ { print int($2 / 1024) }' "/proc/$(ask m '{"id": 1, "method": "query"}' | jq .result.pid)/status"; }
move() { # HOST
    receive "$1"
    ferry migrate "$name" "$place" --downtime 3s && FERRY_RUNTIME_DIR=$work/$1
}
restore() { ferry kill m && await is_state m ended && ferry rm m && ferry restore --detach "$@" "$work/m.snap"; }

# Writes a copy of good.snap whose configuration has a size replaced by one with as many digits.
forge() { # OLD NEW
    cp --sparse=always "$work/good.snap" "$work/m.snap"
    python3 - "$work/m.snap" "$@" <<'PYTHON'
import struct, sys
def crc32c(data):
    crc = 0xffffffff
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (crc & 1) * 0x82f63b78
    return struct.pack("<I", crc ^ 0xffffffff)
with open(sys.argv[1], "r+b") as file:
    header = file.read(4096)[:32]
    metadata = file.read(struct.unpack("<Q", header[24:])[0])
    metadata = metadata.replace(*(b'memory":' + size.encode() for size in sys.argv[2:]))
    header += crc32c(metadata)
    file.seek(0)
    file.write((header + crc32c(header)).ljust(4096, b"\0") + metadata)
PYTHON
}

if [ "${1:-}" = hanging ]; then
    nbdkit --foreground --unix "$work/nbd" --pidfile "$work/nbd.pid" memory 1M &
    server=$!
    at_exit "kill -KILL $server"
    await test -s "$work/nbd.pid"
    require "a machine starts" start read=1 --max-memory 1088M --disk "nbd+unix:///?socket=$work/nbd"
    kill -STOP $server
    require "it grows" resizes 1
    check "its disk hangs" await eval 'ferry ps | grep -q "is hanging"'
    check "it's asked to shrink" request 0
    check "the guest has to wait" await printed busy
    says "without the machine being halted" 0 "*cannot unplug memory: a disk * is slow*" ferry logs --vmm m
    kill -CONT $server
    check "it shrinks once the disk responds, without another request" await reports actual 0
    finish
fi

if [ "${1:-}" = rare ]; then
    require "a machine starts" start reboot=1 --max-memory 4160M --balloon
    require "and grows" resizes 2
    check "a snapshot is taken" ferry snapshot m "$work/good.snap"
    ferry pause m >/dev/null
    check "it's asked to shrink" request 1
    receive b
    check "a slow migration starts" ferry migrate m "$place" --bandwidth 16K --downtime 3s --detach
    ferry resume m >/dev/null
    check "a reboot keeps the blocks that are being migrated" await printed "ready plugged=2"
    require "the machine arrives" await is_at b m running
    FERRY_RUNTIME_DIR=$work/b
    check "and finishes shrinking there" verifies 1

    require "a saved machine starts" start "" --max-memory 4160M
    require "and grows" resizes 1
    check "a named snapshot is taken" ferry snapshot m first
    check "it grows" resizes 3
    check "the snapshot is cloned" ferry clone m/first --name clone
    name=clone
    check "the clone has the snapshot's memory" verifies 1
    check "it grows" resizes 2
    check "it migrates while it's mapped from the file" move a
    check "its memory is intact" verifies 2
    name=m FERRY_RUNTIME_DIR=$work/b

    cp --sparse=never "$work/good.snap" "$work/m.snap"
    require "a snapshot that has lost its holes is restored" restore --preload
    check "its memory is intact" verifies 2
    forge "$(size_of 2)" "$(size_of 1)"
    says "a snapshot can't bring more blocks than its size allows" 2 "*plugged memory exceeds*" restore
    forge $((4160 << 20)) $((4161 << 20))
    says "or a boot_size with a partial block" 2 "*doesn't match its boot size*" ferry restore --detach "$work/m.snap"

    require "a machine with a balloon starts" start eoi=1 --max-memory 4160M --balloon
    ferry events m >"$work/events" &
    is_announced() { resizes 2 && resizes 1 && grep -q "resize .*\"actual\":$(size_of 1)" "$work/events"; }
    check "an event reports each new size" await is_announced
    balloon() { ask m "{\"id\": 1, \"method\": \"balloon\", \"params\": {${1:+\"size\": $1}}}" | jq .result.target_bytes; }
    says "the balloon has a target" 0 $((32 << 20)) balloon $((32 << 20))
    check "the machine shrinks" resizes 0
    says "which resets the target" 0 "$(size_of 0)" balloon
    check "it migrates even though an MSR points to unplugged memory" move c

    ulimit -v $((4 << 20))
    require "a maximum beyond RLIMIT_AS doesn't prevent a start" start "" --max-memory 64G
    check "it can't grow beyond that limit" is_rejected "$(size_of 32)"
    check "but still grows within it" resizes 2
    finish
fi

require "a machine starts with a maximum" start "" --max-memory 4160M
check "sizes below the boot size are rejected" is_rejected $((32 << 20))
check "and partial blocks" is_rejected $((128 << 20))
check "and sizes above the maximum" is_rejected "$(size_of 33)"
require "it migrates before it has grown" move b
require "it grows" resizes 4
before=$(resident)
check "it shrinks" resizes 2
check "which frees host memory" [ "$(resident)" -le $((before - 7)) ]
check "ps shows the size" [ "$(ferry ps --format json | jq '.[0].memory')" = "$(size_of 2)" ]
require "it migrates with a hole between its blocks" move a
require "its memory is intact" verifies 2

check "a snapshot is taken" ferry snapshot m "$work/m.snap"
check "which omits the unused capacity" [ "$(stat -c %s "$work/m.snap")" -lt $((600 << 20)) ]
check "it's dumped" ferry dump m "$work/core"
says "with a segment for the plugged memory" 0 "*LOAD*LOAD*" readelf -lW "$work/core"
check "which has the guest's data" not cmp -s -i 65M -n 128M "$work/core" /dev/zero
for how in --preload ""; do
    require "it's restored ${how:-lazily}" restore $how
    check "its memory is intact" verifies 2
    check "it shrinks" resizes 0
    [ -z "$how" ] || preloaded=$(writable)
    [ -n "$how" ] || check "loading didn't commit memory for the hole" [ "$(writable)" -lt $((preloaded + 96)) ]
    check "and blocks that return are empty" resizes 3
done
boots=$(lines "ready plugged=0")
check "it's reset" ferry reset m
check "which unplugs its blocks" await printed "ready plugged=0" "$boots"
check "until the driver plugs them again" verifies 3

# The guest only sees this request once the migration has started.
ferry pause m >/dev/null
check "a paused machine accepts a request" request 1
receive b
check "a slow migration starts" ferry migrate m "$place" --bandwidth 4K --detach
check "further requests are rejected" is_rejected "$(size_of 2)"
busy=$(lines busy)
ferry resume m >/dev/null
check "the guest has to wait" await printed busy "$busy"
check "so the memory still counts" [ "$(ferry ps --format json | jq '.[0].memory')" = "$(size_of 3)" ]
check "the migration is canceled" ferry migrate m --cancel
check "and the guest is told to try again" verifies 1

require "a hostile guest starts" start hostile=1 --max-memory 1088M
check "it's given one block" request 1
ferry wait m >/dev/null 2>&1
says "it can't reach any other, with its CPU, a ring or DMA, or keep unplugging" 0 "*result=pass*" ferry logs m

require "a maximum beyond the address width doesn't prevent a start" start "" --max-memory 1T --cpu host,phys-bits=36
check "but is reduced" [ "$(resize "" | jq .result.memory.max)" -le "$(size_of 480)" ]
finish
