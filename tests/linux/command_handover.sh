#!/bin/sh
# test: check linux slow-in-lab smp limit=1200
# A background command in a Linux guest survives the loss of its former host, with no gap in its log.
. tests/lib/migration.sh
export FERRY_RUNTIME_DIR="$work/a" FERRY_IMAGE_DIR="$work/a/.images"
mkdir -m 700 "$work/a"
{ cat build/linux/initramfs.cpio.gz && (cd build/guest && echo ferry-guest | cpio -o -H newc 2>/dev/null | gzip -1); } >"$work/initrd"
truncate -s 1M "$work/raw"
printf '\125\252' | dd of="$work/raw" bs=1 seek=510 conv=notrunc 2>/dev/null
require "there is an image" ferry image import "$work/raw" --name small
script=$(echo 'mkdir /var; /ferry-guest root' | base64)
has_lines() { [ "$(at "$1" ferry logs job | wc -l)" -gt "$2" ]; }

require "a command runs in the background" ferry run small -d --name job --no-cache --memory 128M --disk-size 1M --net none \
    --kernel build/linux/vmlinuz --initrd "$work/initrd" \
    --append "quiet nokaslr mitigations=off cryptomgr.notests ferry.mode=cmd64=$script" -- \
    sh -c 'i=0; until [ -e /enough ]; do echo $((i += 1)); sleep 0.2; done; echo "total $i"; exit 7'
require "it writes its log" await has_lines a 2
FERRY_IMAGE_DIR=$work/b/.images receive b --token secret
require "the machine migrates" ferry migrate job "$place" --token secret --disks copy --downtime 60s

# As in a power failure, none of the old host's processes can clean up, and its files become unreachable.
for signal in STOP KILL; do
    for pid in $(ferry_processes a); do kill -$signal "$pid" 2>/dev/null; done
done
rm -rf "$work/a"

require "the command keeps running" await has_lines b $(($(at b ferry logs job | wc -l) + 5))
at b ferry exec job sh -c ': >/enough' # the machine may stop before this returns
says "the new host has its exit status" 7 "job: exited 7" at b ferry wait job
at b ferry logs job >"$work/log"
total=$(sed -n 's/^total //p' "$work/log")
says "and its whole log" 0 "$(seq "$total")?total $total" cat "$work/log"
finish
