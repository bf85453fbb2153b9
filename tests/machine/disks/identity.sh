#!/bin/sh
# test: quick kvm
# Devices keep their PCI slots, and disks keep their UUIDs and bases, whatever happens to the description or to the files.
. tests/lib/machine.sh
random() { { head -c 512 /dev/zero && head -c 1048064 /dev/urandom; } >"$work/$1"; }
slots() { ferry info "$1" --format json | jq -r '.devices | sort_by(.slot) | map("\(.id)@\(.slot)") | join(" ")'; }
field() { ferry inspect "$1" | jq -r "$2"; }
stop() { ferry kill "$1" && await not test -e "$FERRY_RUNTIME_DIR/$1/control.sock"; }
random system && random log && random base

# ---- slots ----
require "a machine" run web idle --disk "$work/system" --disk "$work/log" --net "socket=$work/net,listen"
says "has its slots" 0 "console0@1 rng0@2 disk0@3 disk1@4 net0@5" slots web
ferry set web --screen >/dev/null
check "a disk is added while a screen waits for the next start" ferry set web --disk "$work/more,size=1M"
says "in a slot that is free at that start, too" 0 "* net0@5 disk2@10" slots web
stop web >/dev/null && ferry start web >/dev/null
says "no device has moved" 0 "* disk1@4 net0@5 gpu0@6 * clipboard0@9 disk2@10" slots web
stop web >/dev/null
uuid=$(field web '.disks[0].uuid')
ferry set web --no-screen --remove disk0 >/dev/null && ferry set web --disk "$work/system" --disk "$work/last,size=1M" >/dev/null
ferry start web >/dev/null
says "a disk returns to its place, and a new one comes last" 0 "* disk0@3 disk1@4 net0@5 disk2@10 disk3@11" slots web
says "with its UUID" 0 "$uuid" field web '.disks[0].uuid'
stop web >/dev/null && ferry set web --remove disk1 --remove disk2 >/dev/null
says "and with its ID, although a lower one is free" 0 "*disk2 added*" ferry set web --disk "$work/more"
ferry start web >/dev/null && live_change web --remove disk0 --force
says "also by hot plug" 0 "web: disk1 added: effective now*" ferry set web --disk "$work/log"

# ---- ferry disk move ----
says "a running machine's disk doesn't move" 1 "*ferry stop web*" ferry disk move web/disk0 "$work/moved"
stop web >/dev/null
cp "$work/system" "$work/then" && ferry snapshot web good >/dev/null
says "no file is replaced" 1 "*already a disk*" ferry disk move web/disk0 "$work/log"
says "not even a foreign one" 1 "*exists*" ferry disk move web/disk0 "$work/base"
says "no disk moves to where \`ferry rm\` deletes it" 1 "*deleted automatically*" ferry disk move web/disk0 "$FERRY_RUNTIME_DIR/web"
echo notes >"$work/moved.map"
says "nor is one taken for a map" 1 "*moved.map*" ferry disk move web/disk0 "$work/moved"
mv "$work/moved.map" "$work/log.map"
says "a check finds such a file" 1 "*log.map*" ferry disk check
rm "$work/log.map"
other=$(mktemp -d /dev/shm/ferry-test.XXXXXX) && at_exit "rm -r $other"
says "a disk moves to another file system" 0 "$other/system" ferry disk move web/disk0 "$other"
check "and is gone here" [ ! -e "$work/system" ]
mv "$other/system" "$work/ssd" && random ssd
check "the user has moved it" ferry disk move web/disk0 "$work/ssd"
check "its snapshot is restored" ferry restore web good --yes
check "to the new path" cmp "$work/ssd" "$work/then"
says "it is the same disk" 0 "$uuid 3" field web '.disks[0] | "\(.uuid) \(.slot)"'
says "and the former paths are forgotten" 0 4 sh -c 'ferry disk ls --format json | jq length'
random spare && run former idle --disk "$work/spare" >/dev/null && stop former >/dev/null && ferry set former --remove disk0 >/dev/null
mv "$work/ssd" "$work/away"
says "another machine's detached disk can't become this one" 1 "*already a disk*'former'*" ferry disk move web/disk0 "$work/spare"
mv "$work/away" "$work/spare"
check "but the file that has replaced it can" ferry disk move web/disk0 "$work/spare"
ferry rm former >/dev/null
check "and outlasts that machine" ferry disk move web/disk0 "$work/ssd"

# ---- ferry set after live-only changes ----
require "a guest that ejects disks" run plug disks --disk "$work/first,size=1M"
await grep -q "disks ready" "$FERRY_RUNTIME_DIR/plug/console.log"
live_change plug --disk "$work/plugged,size=1M" >/dev/null
live_change plug --net "socket=$work/net1,listen" >/dev/null
uuid=$(field plug '.disks[1].uuid')
says "new devices get IDs that are free now" 0 "*disk2 added: effective now*net1 added: effective now" \
    ferry set plug --disk "$work/saved,size=1M" --net "socket=$work/net2,listen"
touch -d yesterday "$work/plugged"
says "a plugged disk becomes permanent" 0 "*disk1 added: effective at the next start" ferry set plug --disk "$work/plugged"
live_change plug --remove disk2 && live_change plug --disk "$work/another,size=1M" >/dev/null
says "an ID means the running machine's disk" 0 "plug: disk2 I/O limits: effective now (not saved)" ferry set plug --disk disk2,iops=9
says "which has no next start" 1 "*disk2*isn't in the saved configuration*" ferry set plug --disk disk2,cache=none
says "the saved disk2 returns under another ID" 0 disk3 live_change plug --disk "$work/saved"
says "and is changed by that ID" 0 "plug: disk3 I/O limits: effective now" ferry set plug --disk disk3,iops=7
saved_limits() { ferry inspect plug --next | jq -r '[.disks[] | "\(.id)=\(.limits.operations_per_second // 0)"] | join(" ")'; }
says "a live-only disk is removed" 0 "plug: disk2 removed: effective now (not saved)" ferry set plug --remove disk2
says "only the matching saved disk changed" 0 "disk0=0 disk1=0 disk2=7" saved_limits
says "its saved ID doesn't address it" 1 "*device 'disk2' not found*" ferry set plug --remove disk2
live_change plug --remove disk3
says "until it is unplugged" 0 "plug: disk2 removed: effective at the next start" ferry set plug --remove disk2
says "a live-only NIC is changed" 0 "plug: net0 link down: effective now (not saved)" ferry set plug --net net0,link=down
stop plug >/dev/null && ferry start plug >/dev/null
says "the next start has the others in their slots" 0 "* disk0@3 disk1@4 net1@7" slots plug
says "with their UUIDs" 0 "$uuid" field plug '.disks[1].uuid'
stop plug >/dev/null

# ---- overlays ----
require "two overlays" run thin "blk mode=write size=64K exit=none" --disk "$work/a,base=$work/base" --disk "$work/b,base=$work/base,cache=none"
await grep -q result=pass "$FERRY_RUNTIME_DIR/thin/console.log"
check "one grows" ferry set thin --disk disk1,size=2049K
stop thin >/dev/null
if [ "$(field thin '.disks[0].base')" = null ] || [ "$(stat -c %s "$work/a")" = 1048576 ]; then
    finish # the file system has reflinks, so these disks are whole
fi
check "an overlay is detached, moved and attached without its base" sh -c \
    "ferry set thin --remove disk0 && ferry disk move $work/a $work/c && ferry set thin --disk $work/c && ferry disk check"
says "and has its base again" 0 "$work/base" field thin '.disks[0].base'
mv "$work/ssd" "$work/aside"
says "a base can't become another disk" 1 "*'thin' depends on*" ferry disk move web/disk0 "$work/base"
mv "$work/aside" "$work/ssd"
cp "$work/c" "$work/copy"
says "a copy without its map doesn't run" 1 "*copied from an overlay*" run copy idle --disk "$work/copy,format=raw"
says "and is no image" 1 "*is an overlay*ferry disk export*" ferry image import "$work/copy"
cp "$work/b" "$work/c"
says "another overlay in its place is refused" 1 "*map file*different disk*" ferry start thin
cp "$work/then" "$work/c"
says "and so is a whole image" 1 "*truncated or replaced*" ferry start thin
says "also for a snapshot" 1 "*truncated or replaced*" ferry snapshot thin mixed
says "and a clone" 1 "*truncated or replaced*" ferry clone thin
cp "$work/copy" "$work/c"
check "the right file runs" ferry start thin
says "an import respects the lock" 1 "*another process or machine is writing*" sh -c "ferry start web && ferry image import $work/ssd"

# ---- secrets ----
RESTIC_PASSWORD=secret run quiet idle >/dev/null
pid=$(ferry ps --format json | jq '.[] | select(.name == "quiet").pid')
if grep -qa FERRY_RUNTIME_DIR= "/proc/$pid/environ" 2>/dev/null; then # only root may read that
    check "a machine's process lacks the user's secrets" not grep -qa RESTIC_PASSWORD "/proc/$pid/environ"
fi
says "a path that isn't UTF-8" 1 "*UTF-8*" ferry set quiet --disk "$work/$(printf 'caf\351'),size=1M"
finish
