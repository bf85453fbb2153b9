#!/bin/sh
# test: check kvm
# A changed backing file blocks a qcow2 disk, but a commit, a rebase or a copy of the chain doesn't.
. tests/lib/machine.sh
GUEST=$(realpath "$GUEST")
mkdir "$work/chain" && cd "$work/chain" || exit 1

has_written() { ferry logs web | tail -n 3 | grep -q 'result=pass'; }
starts() { ferry start web && ferry wait web; }
rejects() { says "$1" 1 "*backing file '*/$2'*changed*ferry disk accept-backing /*" ferry start web; }
edit() { qemu-io -c "write -P $2 512K 512" "$1" >/dev/null; } # FILE BYTE
writes="blk mode=write size=16K" backing=backing=middle.qcow2,backing=base.qcow2

qemu-img create -q -f qcow2 -o lazy_refcounts=on base.qcow2 1M && cp base.qcow2 original
qemu-img create -q -f qcow2 -F qcow2 -b base.qcow2 middle.qcow2
qemu-img create -q -f qcow2 -F qcow2 -b middle.qcow2 top.qcow2
cp base.qcow2 older && edit older 1
require "a disk without a record starts" run web "$writes exit=none" --disk top.qcow2,$backing
await has_written && ferry snapshot web early --disks-only >/dev/null && cp older base.qcow2
says "a snapshot doesn't store the mix that a running guest sees" 1 "*accept-backing*" ferry snapshot web mixed
cp original base.qcow2 && cp middle.qcow2 kept && cp kept new && edit new 9 && cp new middle.qcow2
await eval 'touch top.qcow2 && [ -n "$(find top.qcow2 -newer middle.qcow2)" ]'
says "a running guest's writes don't look like a rebase" 1 "*accept-backing*" ferry restart web --timeout 1s
says "a restore checks the backing files first" 1 "*accept-backing*" ferry restore web early --yes
says "a change can't be accepted under a running guest" 1 "*in use. Stop its machine*" ferry disk accept-backing web/disk0
says "so the machine is still running" 0 "*web*running*" ferry ps
cp kept middle.qcow2 && cp -p older new && mv new base.qcow2 && ferry kill web >/dev/null 2>&1
rejects "a file that was replaced under the running guest is detected" base.qcow2
says "by the disk check, too" 1 "*accept-backing*" ferry disk check
says "resizing doesn't hide it" 1 "*accept-backing*" ferry set web --disk disk0,size=2M
says "nor does moving" 1 "*accept-backing*" ferry disk move web/disk0 moved.qcow2
ferry rm web --yes >/dev/null
says "nor a new machine" 1 "*accept-backing*" run web "$writes" --disk top.qcow2,$backing
cp original base.qcow2
require "a copy of the original works" run web "$writes" --disk top.qcow2,$backing
ferry wait web >/dev/null

require "a snapshot" ferry snapshot web one
require "a resize" ferry set web --disk disk0,size=2M
dd if=/dev/zero of=top.qcow2 bs=64K seek=2 count=1 conv=notrunc status=none
require "a restore" ferry restore web one --yes
check "which repairs damaged reference counts" qemu-img check top.qcow2
require "a move" ferry disk move web/disk0 moved.qcow2
check "which leaves no record behind" test ! -e top.qcow2.ferry-backing
edit middle.qcow2 2
rejects "the disk is still protected" middle.qcow2
check "the user accepts the change" ferry disk accept-backing web/disk0
cp middle.qcow2 accepted && edit middle.qcow2 4
rejects "but no later one" middle.qcow2
cp accepted middle.qcow2
check "and the machine starts" starts

for change in "qemu-img snapshot -c inner moved.qcow2" "ferry restore web one --yes"; do
    # shellcheck disable=SC2086 # several arguments
    require "$change" $change
    cp accepted new && edit new 5 && touch -d 2001-01-01 new && mv new middle.qcow2
    rejects "doesn't excuse a later download with an old date" middle.qcow2
    cp accepted middle.qcow2
done

edit middle.qcow2 71 && edit moved.qcow2 72
require "two commits run from the bottom up" eval 'qemu-img commit middle.qcow2 && qemu-img commit moved.qcow2'
check "which doesn't block the disk" starts
for change in "commit moved.qcow2" "commit middle.qcow2" "rebase -u -F qcow2 -b ./base.qcow2 middle.qcow2"; do
    # shellcheck disable=SC2086 # several arguments
    require "qemu-img $change" qemu-img $change
    chmod go-r base.qcow2 middle.qcow2
    check "doesn't block the start" starts
done
cd .. && mv chain old && cp -r old chain && cd chain || exit 1
check "nor does a copy of the chain" starts
edit base.qcow2 3
rejects "which is protected in turn" base.qcow2

cp older v2.qcow2 && qemu-img rebase -F qcow2 -b v2.qcow2 moved.qcow2
says "a new backing file needs permission" 1 "*ferry set*backing=*" ferry start web
check "which the user can grant" ferry set web --disk disk0,backing=v2.qcow2
cd .. || exit 1
check "and which is valid in any directory" starts
cd chain || exit 1
qemu-img rebase -F qcow2 -b original moved.qcow2 && cp original v2.qcow2
rebase_later() { qemu-img rebase -u -F qcow2 -b v2.qcow2 moved.qcow2 && [ -n "$(find moved.qcow2 -newer v2.qcow2)" ]; }
await rebase_later
says "a rebase that keeps the name only causes a warning" 0 "*warning: *v2.qcow2' differs*" starts
truncate -s 100 moved.qcow2.ferry-backing
says "a damaged record isn't ignored" 1 "*unreadable, corrupt*accept-backing*" ferry start web
check "a backing file is flushed when its digest is recorded" eval \
    'ASAN_OPTIONS=$ASAN_OPTIONS:detect_leaks=0 strace -fy -e fsync -o calls ferry disk accept-backing web/disk0 && grep "v2.qcow2>) *= 0" calls'
finish
