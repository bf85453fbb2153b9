#!/bin/sh
# test: quick kvm
# Disks that are made when they are missing, and disks that have only the changes to a base image.
. tests/lib/migration.sh
FERRY_RUNTIME_DIR=$work/a
cd "$work" || exit 1
GUEST=$OLDPWD/$GUEST

# guest TEST DISK: the guest's test passes with this disk.
guest() { ferry run "$GUEST" --rm --name once --memory 32M --append "test=$1" --debug-exit --disk "$2" </dev/null | grep -q 'result=pass'; }
size() { stat -c %s "$1"; }
blocks() { stat -c %b "$1"; }

check "size= makes a missing image" guest "blk mode=write seed=7 size=2M" base.img,size=3M
check "of that size" [ "$(size base.img)" = 3145728 ]
check "and enlarges a smaller one" guest "blk mode=check seed=7 size=2M" base.img,size=4M
check "to that size" [ "$(size base.img)" = 4194304 ]
check "but never makes one smaller" guest "blk mode=check seed=7 size=2M" base.img,size=1M
check "really" [ "$(size base.img)" = 4194304 ]
cp -p base.img copy.img

check "a disk begins as its base" guest "blk mode=check seed=7 size=2M" disk.img,base=base.img,size=8M
if [ "$(blocks disk.img)" -gt 1024 ]; then # an overlay has only its header
    skip_all "overlays" "the file system has reflinks"
fi
check "the guest writes to it" guest "blk mode=write seed=8 size=1M" disk.img,base=base.img
check "and finds that again" guest "blk mode=check seed=8 size=1M" disk.img,base=base.img
check "everything works behind the base's end, too" guest "blk mode=verify" disk.img,base=base.img
check "the base has not changed" cmp base.img copy.img

says "without its base it is refused" 1 "*is an overlay*',base=IMAGE'*" ferry run "$GUEST" --name x --disk disk.img
says "a base has no base" 1 "*as a backing file*overlay*" ferry run "$GUEST" --name x --disk more.img,base=disk.img
check "nothing is left of that" [ ! -e more.img ]
says "an image of another kind has none either" 1 "*isn't an overlay*" ferry run "$GUEST" --name x --disk copy.img,base=base.img
says "a new disk isn't smaller than its base" 1 "*at least as large as its backing file*" ferry run "$GUEST" --name x --disk more.img,base=base.img,size=1M
cp base.img same.img && mv same.img base.img
check "a copy of the base, with another inode and time, is accepted" guest "blk mode=verify" disk.img,base=base.img
touch -r base.img copy.img
printf changed | dd of=base.img bs=1 seek=70000 conv=notrunc status=none
touch -r copy.img base.img
says "a base that has changed is refused, also with its old time" 1 "*has changed since*" ferry run "$GUEST" --name x --disk disk.img,base=base.img
cp copy.img base.img

# A map of version 0.2.0 has no digest.
check "another disk is made" guest "blk mode=write seed=8 size=1M" old.img,base=base.img
dd if=/dev/zero of=old.img.map bs=512 seek=1 count=1 conv=notrunc status=none
touch -r base.img copy.img
touch -d 2001-01-01 base.img
says "without a digest, the time counts" 1 "*modified*timestamp*" ferry run "$GUEST" --name x --disk old.img,base=base.img
touch -d "@$(stat -c %Y copy.img)" base.img
check "whole seconds are enough" guest "blk mode=check seed=8 size=1M" old.img,base=base.img
touch -d 2001-01-01 base.img
check "and that start has added the digest" guest "blk mode=check seed=8 size=1M" old.img,base=base.img

# ---- while machines run ----
run one "blk mode=loop seed=3" --disk one.img,base=base.img >/dev/null
run two "blk mode=loop seed=4" --disk two.img,base=base.img >/dev/null
loops() { grep -q 'blk loop requests=' "$work/$1/$2/console.log"; }
check "two machines share a base" sh -c 'ferry ps --format json | jq -e "length == 2"'
says "their locks keep writers away from the base" 1 "*in use*" at b ferry run "$GUEST" --name x --disk base.img
check "both work" sh -c 'ferry ps --format json | jq -e "all(.[]; .state == \"running\")"'
check "the first one's guest finds what it has written" await loops a one
says "a disk with a base is added" 0 "one: disk1 added: effective now*" ferry set one --disk added.img,base=base.img
check "with its base" sh -c 'ferry inspect one --format json | jq -e ".disks[1].base | endswith(\"/base.img\")"'
says "and made larger" 0 "one: disk1 size 16 MiB*" ferry set one --disk disk1,size=16M
ferry set one --remove disk1 --force >/dev/null

# ---- snapshots and migrations ----
ferry pause one >/dev/null # so that the disk stays as it is in the snapshot
says "a snapshot" 0 "*written (disks not included)" ferry snapshot one "$work/snap"
ferry kill one >/dev/null
says "may use the base only if the user allows it" 1 "*--disk disk0=*one.img,base=*base.img*" ferry restore --detach "$work/snap"
says "is restored with disk and base" 0 one ferry restore --detach --disk "disk0=$work/one.img,base=$work/base.img" "$work/snap"
ferry resume one >/dev/null
receive b
says "the machine migrates with its overlay" 0 "*one migrated to*" ferry migrate one "$place"
check "and goes on there" is_at b one running
check "the guest still finds what it has written" await loops b one
check "without an error" sh -c "! grep -q 'blk error' '$work/b/one/console.log'"
at b ferry kill one >/dev/null

at a ferry kill two >/dev/null
says "the base of a stopped machine stays protected" 1 "*would corrupt disk*" at a run writer idle --disk base.img
check "but can be read" at a run reader idle --disk base.img,ro
cp base.img golden.img
run thin idle --disk thin.img,base=golden.img >/dev/null
require "a snapshot outlives its overlay" sh -c \
    'ferry kill thin && ferry snapshot thin first && ferry set thin --remove disk0 && ferry disk rm thin/thin.img'
says "and protects the base" 1 "*would corrupt snapshot 'thin@first'*" run writer idle --disk golden.img
touch "$work/a/.machines/thin/snapshots/first/removed" # as after `ferry snapshot rm`, before the merge in the background
says "a machine can't write to its own base" 1 "*omit one of the disks*" ferry set thin --disk new.img,base=golden.img --disk golden.img
check "without overlays, the file is free" run writer idle --disk golden.img
finish
