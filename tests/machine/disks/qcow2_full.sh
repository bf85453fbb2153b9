#!/bin/sh
# test: check kvm namespaces
# A machine with a qcow2 disk pauses while the file system is full, and then continues without losing data.
# Restores and migrations that don't fit leave the machine running.
. tests/lib/migration.sh

small=$work/small
mkdir "$small"
mount -t tmpfs -o size=1M,mode=755 none "$small" 2>/dev/null || skip_all "a host without space" "no right to mount"
at_exit 'umount -l "$small"'
resize() { mount --options-mode ignore -o "remount,size=$1" "$small"; }
passed() { ferry logs "$1" | grep -q 'test=blk .*result=pass'; }

# Resizing replaces the server while the writes are held.
for cache in writeback writethrough; do
    qemu-img create -q -f qcow2 "$small/disk.qcow2" 4M
    run $cache "blk mode=write size=1536K" --disk "$small/disk.qcow2,cache=$cache" >/dev/null </dev/null
    check "$cache: the machine pauses" await is_state $cache paused
    says "and can't resume" 1 "*no space left for disk '$small/disk.qcow2'*" ferry resume $cache
    [ $cache = writethrough ] || says "a snapshot would miss the held writes" 1 "*no space left for disk*" ferry snapshot $cache one
    check "the disk can be resized" ferry set $cache --disk disk0,size=5M
    resize 8M
    check "the guest continues without an error" await passed $cache
    ferry wait $cache >/dev/null
    invariant "the file is consistent" qemu-img check "$small/disk.qcow2"
    run reader "blk mode=check size=1536K" --disk "$small/disk.qcow2" >/dev/null </dev/null && ferry wait reader >/dev/null
    invariant "and has all the data" passed reader
    ferry rm reader $cache >/dev/null && rm "$small"/* && await resize 1M
done

# After a commit, the disk's file is much smaller than the data that a restore has to write to it.
head -c 4M /dev/urandom >"$work/base" && cp "$work/base" "$work/original"
qemu-img create -q -f qcow2 -F raw -b "$work/base" "$small/disk.qcow2"
require "a machine with a backing file starts" at a run web idle --disk "$small/disk.qcow2,backing=$work/base"
require "a snapshot" at a ferry snapshot web one
at a ferry kill web >/dev/null && await is_at a web ended
qemu-io -c 'write -z 0 4M' "$small/disk.qcow2" >/dev/null && qemu-img commit -q "$small/disk.qcow2"
qemu-img bitmap --add "$small/disk.qcow2" checkpoint
require "the machine starts after a commit" at a ferry start web
says "a restore runs out of space" 1 "*No space left*" at a ferry restore web one --yes
check "but the machine is still running" is_at a web running
check "and no copy is left" test -z "$(find "$small" -name '*.restored*')"
at a ferry pause web >/dev/null
says "the same happens to a paused machine" 1 "*No space left*" at a ferry restore web one --yes
check "which remains paused" is_at a web paused
resize 8M
says "the restore succeeds with enough space" 0 "*dirty bitmaps*" at a ferry restore web one --yes
check "and the disk has the snapshot's data" qemu-img compare -U -F raw "$small/disk.qcow2" "$work/original"

at a ferry kill web >/dev/null && await is_at a web ended
check "no inconsistent bitmap is left" eval '! qemu-img info -U "$small/disk.qcow2" | grep in-use'
check "and no clusters are leaked" await qemu-img check -q "$small/disk.qcow2"
qemu-img commit -q "$small/disk.qcow2" && at a ferry start web >/dev/null
move() { # FROM TO [RECEIVER OPTION]...
    local from="$1" to="$2"
    shift 2
    receive "$to" --token secret --detach "$@"
    at "$from" ferry migrate web "$place" --token secret --downtime 10s --disks copy && await is_at "$from" web ended
}
require "the machine migrates away" move a b
await resize 3M
says "its return needs space for the backing file's data" 1 "*the machine's disks need*" move b a
kill "$receiver" 2>/dev/null
check "unless the source may compare the contents" move b a --allow-images
finish
