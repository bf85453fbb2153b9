#!/bin/sh
# test: quick kvm
# ferry dump with the test guest. tests/linux/dump_lab.sh covers Linux and its debuggers.
. tests/lib/machine.sh
out=$work/out
mkdir "$out" "$work/folder"
truncate -s 4M "$work/disk" "$work/served"

has_vcpus() { [ "$(readelf -n "$out/$1" | grep -c NT_PRSTATUS)" = "$2" ]; }
# matches CORE MACHINE SEGMENT OFFSET: the core has the same nonzero bytes as the machine's memory.
matches() {
    start=$(readelf -lW "$out/$1" | awk -v gpa="$(printf '0x%016x' "$3")" '$1 == "LOAD" && $4 "" == gpa { print $2 }')
    tail -c +$((start + $4 + 1)) "$out/$1" | head -c 4096 >"$work/page"
    ask "$2" "{\"id\":1,\"method\":\"memory.read\",\"params\":{\"gpa\":$(($3 + $4)),\"length\":4096}}" |
        jq -r .result.data | tr a-f A-F | basenc --base16 -d | cmp - "$work/page" && not cmp -n 4096 "$work/page" /dev/zero
}
rounds() { grep -c 'blk loop requests' "$FERRY_RUNTIME_DIR/$1/console.log"; }
has_more() { [ "$(rounds "$1")" -gt "$2" ]; }
works() { await has_more "$1" "$(rounds "$1")" && is_state "$1" running; }
is_empty() { [ -z "$(ls -A "$out")" ]; }
busy="blk mode=loop size=1M seconds=0"

require "a machine starts" run web "$busy" --cpus 2 --disk "$work/disk"
says "a guest other than Linux is dumped with a warning" 0 "*warning: *VMCOREINFO*live: * written" ferry dump web "$out/live"
check "the guest keeps running" works web
check "the core has both vCPUs" has_vcpus live 2
check "it's private" test "$(stat -c %a "$out/live")" = 600
check "and sparse" test "$(du -k "$out/live" | cut -f 1)" -lt 16384
says "standard output isn't mistaken for a file name" 2 "*new regular file*" ferry dump web -
says "a file is never replaced" 1 "*cannot dump 'web'*already exists*" ferry dump web "$work/disk"
ln -s "$work/elsewhere" "$out/link"
says "nor is a link followed" 1 "*already exists*" ferry dump web "$out/link"

ferry pause web >/dev/null
says "a paused machine is dumped" 0 '*"vmcoreinfo":*false*' ferry dump web "$out/paused" --format json
check "and remains paused" is_state web paused
check "the core has its memory" matches paused web 0 0xe0000
ferry snapshot web full >/dev/null
ferry snapshot web bare --disks-only >/dev/null
ferry kill web >/dev/null
check "a stopped machine's snapshot is dumped" ferry dump web "$out/saved" --snapshot full
check "with the same result" cmp "$out/paused" "$out/saved"
check "and is still intact" ferry snapshot verify web
rm "$out"/*
says "a snapshot must have memory" 1 "*'bare'*memory*" ferry dump web "$out/none" --snapshot bare
says "and must exist" 1 "*'missing'*" ferry dump web "$out/none" --snapshot missing
says "a stopped machine has no memory" 1 "*--snapshot*" ferry dump web "$out/none"
check "failures leave nothing behind" is_empty

is_stopped() { grep -q '^State:.T' "/proc/$1/status"; }
has_canceled() { ferry logs --vmm web | grep 'canceled the dump'; }
for signal in INT KILL; do
    (export PATH="$DEFECTS:$PATH" FERRY_FAILURE_POINT=snapshot-copied:stop && run web "$busy" --disk "$work/disk" >/dev/null)
    pid=$(ferry ps --format json | jq '.[0].pid')
    env --default-signal=INT ferry dump web "$out/none" 2>/dev/null &
    await is_stopped "$pid"
    kill -s $signal $!
    wait $! 2>/dev/null
    kill -CONT "$pid"
    check "SIG$signal cancels a dump" await has_canceled
    check "the machine releases the temporary file" not has_unnamed_file "$pid" "$out"
    check "nothing is left" await is_empty
    check "the guest keeps running" works web
    ferry kill web >/dev/null
done

qemu-nbd --fork --persistent --pid-file "$work/nbd.pid" --socket "$work/nbd" --format raw "$work/served"
server=$(cat "$work/nbd.pid")
at_exit "kill -KILL $server"
require "a machine has a network disk and a shared folder" run hung "$busy" --disk "nbd+unix:///?socket=$work/nbd" --share "$work/folder"
works hung
kill -STOP "$server"
check "it's dumped while its storage hangs" ferry dump hung "$out/hung"
kill -CONT "$server"
check "and continues afterwards" works hung
ferry kill hung >/dev/null

require "a machine with firmware starts" ferry run --name pc --detach --force --firmware bios --memory 32M --disk "$work/disk,ro"
check "it's dumped" ferry dump pc "$out/pc"
check "including its second RAM region" matches pc pc 0xfeffb000 0
finish
