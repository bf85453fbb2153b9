#!/bin/sh
# test: quick kvm
# Overlays that another program grew or truncated, and the seed's place among the disks.
. tests/lib/machine.sh
GUEST=$PWD/$GUEST lib=$PWD/tests/lib
cd "$work" || exit 1

# guest NAME CODE: runs Python with the test guest as `guest`.
guest() {
    await grep -q "disks ready" "$FERRY_RUNTIME_DIR/$1/console.log" &&
        PYTHONPATH=$lib python3 -c "from disk_guest import *; guest = Guest('$FERRY_RUNTIME_DIR/$1'); $2"
}
sees_expected() { guest "$1" "assert guest.disks()['disk0'] == summary(open('expected', 'rb').read(), False)"; }
exports_expected() { rm -f exported && ferry disk export web/disk0 exported "$@" && cmp exported expected; }

says "a size in place of a file leads to --disk-size" 1 "*--disk-size 20G*" run web disks --disk 20G

{ head -c 510 /dev/zero && printf '\125\252'; } >tiny.raw && truncate -s 64K tiny.raw
ferry image import tiny.raw --name tiny >/dev/null
require "an image-based machine" ferry run tiny -k "$GUEST" -a test=disks -m 32M --disk-size 64K --net none -d --no-wait --name cloud
guest cloud pass
check "a disk is plugged in" ferry set cloud --disk data,size=64K
says "which leaves no pending change" 0 "" sh -c 'ferry inspect cloud >/dev/null'
ferry kill cloud >/dev/null && ferry set cloud --disk more,size=64K >/dev/null && ferry start cloud >/dev/null
says "the user's disks precede the seed" 0 "disk0 disk1 disk2 disk15" guest cloud 'print(*guest.disks())'

# The disk ends within a block that the guest has written, so a leftover mark would be visible.
head -c 64K /dev/urandom >base
require "an overlay" run web disks --disk top,base=base,size=129K,format=raw
guest web "guest.ask('do=write disk=disk0 at=240 count=18 value=7 flush=1')"
ferry kill web >/dev/null
[ "$(stat -c %s top)" != 132096 ] || finish # the file system has reflinks, so the disk is complete
ferry disk export web/disk0 expected >/dev/null
cp top original

truncate -s 200K top expected
check "a grown overlay is exported without its old mark" exports_expected
cp original top && truncate -s +71K top
check "a snapshot of a grown overlay" ferry snapshot web grown
check "has the new size" exports_expected --snapshot grown
cp original top && head -c 71K /dev/zero >>top
check "a grown overlay without holes is cloned" ferry clone web --name copy
check "with its data" sees_expected copy
cp original top && truncate -s 1T top
check "a large hole is skipped" ferry disk check
cp original top && truncate -s 200K top
check "a grown overlay starts" ferry start web
check "at its new size" sees_expected web
says "a running overlay can't outgrow its map" 1 "*smaller than 4 TiB*" ferry set web --disk-size 5T
truncate -s 300K top
says "growing it behind a running machine's back leads to size=auto" 1 "*size=auto*" ferry restart web --timeout 1ms
says "which adopts the size" 0 "web: disk0 size 300 KiB: effective now*" ferry set web --disk disk0,size=auto
ferry kill web >/dev/null
says "a stopped overlay can't outgrow its map either" 1 "*smaller than 4 TiB*" ferry set web --disk-size 5T

cp original top && echo data >>top && truncate -s 200K top
says "data after the mark is rejected" 1 "*truncated or replaced*" ferry start web
cp original top && truncate -s 129K top && truncate -s 132K expected
says "so is an overlay without its mark" 1 "*ferry disk export --salvage $work/top *" ferry start web
check "but all of its data can be recovered" exports_expected --salvage
truncate -s 124K top expected && truncate -s 132K expected
says "lost blocks are reported" 0 "*8192 bytes*" ferry disk export --salvage "$work/top" recovered
check "and read as zeros" cmp recovered expected
truncate -s 200K top
says "growing the file again doesn't hide the loss" 1 "*truncated or replaced*" ferry start web
finish
