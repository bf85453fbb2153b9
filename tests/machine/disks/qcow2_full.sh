#!/bin/sh
# test: check kvm namespaces
# A machine with a qcow2 disk pauses while the file system is full, and then continues without losing data.
. tests/lib/machine.sh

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
    says "and can't resume" 1 "*there is no space for disk '$small/disk.qcow2'*" ferry resume $cache
    [ $cache = writethrough ] || says "a snapshot would miss the held writes" 1 "*there is no space for disk*" ferry snapshot $cache one
    check "the disk can be resized" ferry set $cache --disk disk0,size=5M
    resize 8M
    check "the guest continues without an error" await passed $cache
    ferry wait $cache >/dev/null
    invariant "the file is consistent" qemu-img check "$small/disk.qcow2"
    run reader "blk mode=check size=1536K" --disk "$small/disk.qcow2" >/dev/null </dev/null && ferry wait reader >/dev/null
    invariant "and has all the data" passed reader
    ferry rm reader $cache >/dev/null && rm "$small"/* && await resize 1M
done
finish
