#!/bin/sh
# test: check kvm
# The target loses power just after it has confirmed a transfer, or in the middle of one. What it has confirmed must be there.
. tests/lib/migration.sh
[ -z "${FERRY_MUTANT:-}" ] || PATH=$DEFECTS:$PATH
use_fake_ssh

# With these options, ext4 writes no data that ferry hasn't synced.
mount_target() { mount -o loop,noauto_da_alloc,data=writeback,commit=600 "$work/b.img" "$work/b" && chmod 700 "$work/b"; }
mkdir -m 700 "$work/a" "$work/b"
truncate -s 64M "$work/b.img"
{ mkfs.ext4 -q -b 4096 "$work/b.img" && mount_target; } 2>/dev/null || skip_all "power failures" "no file system can be mounted here"
at_exit 'at b ferry kill web thin; umount -l "$work/b"'

# EXT4_IOC_SHUTDOWN without a flush. Another mount namespace may keep the dead file system, so a copy is mounted.
lose_power() {
    python3 -c 'import fcntl, os, sys; fcntl.ioctl(os.open(sys.argv[1], 0), 0x8004587D, b"\2\0\0\0")' "$work/b" || return
    for environment in $(grep -lszxF "FERRY_RUNTIME_DIR=$work/b" /proc/[0-9]*/environ); do
        kill -KILL "$(echo "$environment" | cut -d/ -f3)" 2>/dev/null
    done
    umount -l "$work/b" && cp "$work/b.img" "$work/new.img" && mv "$work/new.img" "$work/b.img" && mount_target
}
# Single blocks, because the target begins to write large pieces immediately.
change() { for block in "$2" $(($2 + 20)) $(($2 + 300)); do scribble "$1" "$block" 1; done; }
move() { at "$1" ferry migrate "$2" "$(other "$1")" --disks copy --downtime 2s; }
take() { change "$(first_disk a web)" "$2" && cp "$(first_disk a web)" "$work/$1" && at a ferry snapshot web "$1"; }
restores() { at b ferry restore web "$1" --yes && cmp "$(first_disk b web)" "$work/$1"; }
change_and_start() { change "$(first_disk a web)" "$1" && cp "$(first_disk a web)" "$work/now" && at a ferry start web; }

truncate -s 4M "$work/disk"
at a run web idle --disk "$work/disk,format=raw" >/dev/null
end_machine a web
require "a machine has a snapshot" take whole 1
require "and a second one" take layer 3
require "and newer data" change_and_start 5
require "it migrates" move a web
require "the target loses power" lose_power
require "it has the disk" cmp "$(first_disk b web)" "$work/now"
require "and the first snapshot" restores whole
require "and the second one" restores layer
require "the machine starts there" at b ferry start web

require "it migrates back" move b web
end_machine a web
scribble "$(first_disk a web)" 400 500
require "and gets a large snapshot" take large 7
require "and newer data again" change_and_start 9
at a ferry migrate web b --disks copy --bandwidth 64K --detach 2>/dev/null
has_begun() { ls "$work"/b/.machines/web/snapshots/.partial/0* >/dev/null 2>&1; }
await has_begun
sync -f "$work/b"
require "the target loses power in the middle of that snapshot" lose_power
check "the migration fails" await phase_is a web failed
says "the target doesn't list half a snapshot" 0 "whole layer" snapshot_names b web
check "and its old copy is as it was" cmp "$(first_disk b web)" "$work/layer"
require "the next attempt succeeds" move a web
require "the target loses power after that return" lose_power
check "the machine starts" at b ferry start web
check "with the disk that has returned" cmp "$(first_disk b web)" "$work/now"
end_machine b web
check "and the new snapshot is there" restores large

# ---- an image, and an overlay of it ----
truncate -s 4M "$work/image"
change "$work/image" 1
printf '\125\252' | dd of="$work/image" bs=1 seek=510 conv=notrunc status=none
for host in a b; do
    require "host $host imports an image" env FERRY_IMAGE_DIR="$work/$host/.images" ferry image import -q "$work/image" --name plain
done
require "the target loses power after the import" lose_power
require "it has the image" cmp "$work"/b/.images/images/*/disk "$work/image"
guest() { ferry run "$GUEST" --memory 32M --debug-exit --force --append "test=blk mode=$1 seed=8 size=32K" --disk "$2" </dev/null | grep result=pass; }
overlay=$work/overlay,base=$(echo "$work"/a/.images/images/*/disk)
require "a guest writes to an overlay" guest write "$overlay"
at a run thin idle --disk "$overlay" >/dev/null
require "the overlay migrates" move a thin
require "the target loses power once more" lose_power
overlay=$(at b ferry inspect thin | jq -r '.disks[0] | .path + if .base then ",base=" + .base else "" end')
check "it has the overlay's data and map" guest check "$overlay"
finish
