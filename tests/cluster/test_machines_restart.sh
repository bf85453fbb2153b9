#!/bin/sh
# test: check kvm namespaces
# Restarts and restores of a cluster's machines after other changes. Each works, or is refused while the machine still runs.
security=
. tests/lib/hosts.sh

mkdir "$work/near1" "$work/near2" "$work/pool"
ln -s pool "$work/mounted"
for i in 1 2; do facts $i --host-pool "near=$work/near$i,local" --host-pool "data=$work/mounted"; done
require "two hosts form a cluster" hosts_start 2 1

create() { # NAME [OPTION]...
    quiet on 1 vm create "$@" --wait --kernel "$guest" --append test=disks --memory 32M --host h1 &&
        await has_booted "$1" && quiet on 1 vm set "$1" --any-host
}
has_booted() { grep -q 'disks ready' "$work/run$(machine_field "$1" host | tr -d h)/$(machine_field "$1" uuid)/console.log"; }
# A guest that boots answers only after it has said that it is ready.
continues() {
    PYTHONPATH=$root/tests/lib python3 -c 'import disk_guest, sys; disk_guest.Guest(sys.argv[1]).disks()' \
        "$work/run$(machine_field "$1" host | tr -d h)/$(machine_field "$1" uuid)" && ! has_booted "$1"
}
delete() { quiet on 1 kill "$1" && quiet on 1 vm delete "$1" --wait --yes; }

# ---- a migration copies the disks ----
head -c 256K /dev/urandom | tee "$work/near1/cd.iso" >"$work/base"
require "a machine has an overlay and a read-only disk" create moved --disk "near:over.img,base=$work/base" --disk near:cd.iso,ro
quiet on 1 snapshot moved before
require "it migrates" quiet on 1 migrate moved h2
says "its snapshot is restored there, without a note" 0 moved on 1 restore moved before --yes
check "with its memory" continues moved
check "it returns to the host that has its older snapshot" quiet on 1 migrate moved h1
check "where that is restored, too" quiet on 1 restore moved before --yes
delete moved

cp "$work/base" "$work/near1/flat.base"
require "a machine's second disk is an overlay" create flat --disk near:1M --disk near:flat.img,base=near:flat.base
require "it migrates with a snapshot" eval 'quiet on 1 snapshot flat before && quiet on 1 migrate flat h2'
require "and the copy is reattached without a base" eval 'quiet on 1 set flat --remove disk1 && quiet on 1 set flat --disk near:flat.img'
check "the snapshot is restored" quiet on 1 restore flat before --yes
check "with its memory" continues flat
check "it returns to the host where the snapshot still needs the base" quiet on 1 migrate flat h1
check "and is restored there" eval 'quiet on 1 restore flat before --yes && continues flat'
invariant "to a standalone disk" cmp "$work/base" "$work/near1/flat.img"
delete flat

cp "$work/base" "$work/pool/far.base"
require "overlays with bases in several places are detached after a snapshot" eval 'create loose --disk near:1M \
    --disk near:loose.img,base=near:flat.base --disk near:far.img,base=data:far.base --disk "near:own.img,base=$work/near1/flat.base" &&
    quiet on 1 snapshot loose before && quiet on 1 set loose --remove disk1 --remove disk2 --remove disk3'
check "which doesn't block a migration" eval 'quiet on 1 migrate loose h2 && quiet on 1 migrate loose h1'
verifies_with_base() {
    record=$(echo "$work"/near1/loose-*.ferry-*/snapshots/before/snapshot.json)
    jq --arg base "$1" '.description.disks[1].base = $base' "$record" >"$work/record" && cp "$work/record" "$record" &&
        on 1 snapshot verify loose
}
check "the snapshot finds a base that has a new path" verifies_with_base /old/name.base
cp "$work/base" "$work/near1/same"
mv "$work/near1/flat.base" "$work/flat.base" && mv "$work/pool/far.base" "$work/far.base"
says "but a forged record can't name another file" 1 "*loose.img*no longer attached*" verifies_with_base "$work/near1/same"
says "even one with the same name" 1 "*near1/flat.base*No such file*" verifies_with_base "$work/flat.base"
ln "$work/flat.base" "$work/near1/flat.base"
says "or through a hard link" 1 "*other hard links*" verifies_with_base "$work/near1/flat.base"
rm "$work/flat.base"
delete loose

require "an overlay with a memory snapshot loses its map" eval 'create broken --disk near:broken.img,base=near:flat.base &&
    quiet on 1 snapshot broken before && quiet on 1 kill broken && rm "$work/near1/broken.img.map"'
check "restoring only the disks repairs it" eval 'quiet on 1 restore broken before --yes --disks-only && quiet on 1 start broken'
delete broken

require "a machine has a choice of network" create parked --disk near:1M --net none
quiet on 1 snapshot parked before && quiet on 1 kill parked
require "it migrates while it is stopped" quiet on 1 migrate parked h2 --offline
check "its snapshot is restored there" quiet on 1 restore parked before --yes
check "with its memory, too" continues parked
delete parked

# ---- disks come and go ----
require "a machine has a disk in a pool behind a link" create plugged --disk data:1M
check "it gets another one" quiet on 1 set plugged --disk data:2M
check "which a snapshot finds" quiet on 1 snapshot plugged both
lacks_disk1() { ! on 1 info plugged | grep ^disk1; }
quiet on 1 pause plugged
check "a paused guest doesn't release a disk" refuses "disk1 stays attached until.*released" on 1 set plugged --remove disk1 --timeout 100ms
quiet on 1 resume plugged
check "but does so later" await lacks_disk1
check "that doesn't prevent a restart" test "$(on 1 cluster api vm.check_restart name=plugged --format json | jq .obstacle)" = '""'
has_one_disk() { [ "$(machine_field plugged 'next == null and (.description.disks | length) == 1')" = true ]; }
check "the removal completes by itself" await has_one_disk
check "so a snapshot succeeds" quiet on 1 snapshot plugged one
check "the guest ejects its other disk unasked" env PYTHONPATH="$root/tests/lib" python3 -c \
    'import disk_guest, sys; disk_guest.Guest(sys.argv[1]).ask("do=eject disk=disk0")' "$work/run1/$(machine_field plugged uuid)"
keeps_disk0() { on 1 info plugged | grep ^disk0; }
check "but the machine keeps it" keeps_disk0
check "for its snapshots, too" quiet on 1 snapshot plugged two
delete plugged

# ---- an added file that the machine can't have ----
truncate -s 1M "$work/near1/second.img"
require "a machine has two local disks" create taker --disk near:1M --disk near:second.img
require "it leaves one on another host" eval 'quiet on 1 migrate taker h2 && quiet on 1 set taker --remove disk1 && quiet on 1 migrate taker h1'
unclaimed "$work/near1/second.img" add_next_disk taker 'path: "near:second.img"'
says "a restart refuses that disk's old copy" 1 "*cannot restart*stale or incomplete copy*" on 1 restart taker
quiet on 1 vm set taker --remove disk1
epoch=$(ls "$work"/near1/taker-*.epoch)
cp "$epoch" "$work/epoch" && tr '\0-\377' x <"$work/epoch" >"$epoch"
says "and a damaged record of a disk's owner" 1 "*cannot restart*is corrupt*" on 1 restart taker
cat "$work/epoch" >"$epoch"
check "and the machine runs on" test "$(machine_field taker state)" = running
delete taker

# ---- a base in a pool ----
qemu-img create -q -f qcow2 "$work/pool/base.qcow2" 1M
require "a machine has no overlay yet" create based --disk data:1M
says "a qcow2 file isn't plugged in as a base" 1 "*base.qcow2*must be raw*" on 1 set based --disk data:new.img,base=data:base.qcow2
check "unless it is called raw" quiet on 1 set based --disk data:raw.img,base=data:base.qcow2,format=raw
add_next_disk based 'path: "data:new.img", base: "data:base.qcow2"'
says "a restart refuses such a base" 1 "*cannot restart*must be raw*" on 1 restart based
says "and so does a start" 1 "*must be raw*" eval 'on 1 kill based && on 1 start based --timeout 10s'
says "a migration to its own host doesn't say that it runs" 0 "*'based' is already on 'h1'*state: [fs]*" \
    eval 'quiet on 1 stop based && quiet on 1 set based --host h1 && quiet on 1 start based --no-wait &&
        await machine_is based failed && on 1 migrate based h1'
check "no overlay was made" test ! -e "$work/pool/new.img"
delete based

# ---- a deleted disk ----
head -c 1M /dev/urandom >"$work/pool/only.img"
require "a machine has a disk" create only --disk data:only.img,format=raw
rm "$work/pool/only.img"
says "after its deletion, a stop is refused" 1 "*'only'*lose data*disk0*will be lost*ferry backup only*" on 2 stop only
says "and so is a restart" 1 "*'only'*lose data*disk0*will be lost*" on 1 restart only
require "the API accepts a stop" quiet on 1 cluster api vm.stop name=only
keeps_its_disk() { on 1 vm show "$1" | grep -q "only copy of a deleted disk"; }
check "but the machine keeps the disk, and says so" await keeps_its_disk only
echo secret >"$work/password"
says "a backup gets the data" 0 "*completed*" on 2 backup only --to "$work/backups" --password-file "$work/password"
says "a kill says what is lost" 0 "*data loss*disk0*" on 2 kill only
delete only
head -c 1M /dev/urandom >"$work/pool/unwanted.img"
require "another machine has a disk" create unwanted --disk data:unwanted.img,format=raw
rm "$work/pool/unwanted.img"
check "the machine's deletion gives its deleted disk up" quiet on 1 vm delete unwanted --wait

# ---- the pool is full ----
in_host1() { nsenter --target "$(cat "$work/init1")" --mount "$@"; }
if in_host1 mount -t tmpfs -o size=16M tmpfs "$work/near1"; then
    quiet on 1 cluster adopt-storage h1 near
    in_host1 dd if=/dev/urandom of="$work/near1/data.img" bs=1M count=6 status=none
    require "a machine's disk fills a third of its pool" create large --disk near:data.img
    check "a snapshot fits" quiet on 1 snapshot large one --disks-only
    check "but not its restore" refuses "the restore needs 6 MiB" on 1 restore large one --yes
    in_host1 dd if=/dev/zero of="$work/near1/filler" bs=1M count=16 status=none 2>/dev/null
    check "a restart needs some space, too" refuses "cannot restart" on 1 restart large
    check "so the machine runs on" machine_is large running
fi

# ---- the host has just died ----
require "a machine runs on the second host" quiet on 1 vm create last --wait --kernel "$guest" --append test=idle --memory 32M --host h2
power_off 2
says "a restart doesn't say that it runs" 1 "*cannot restart 'last': *would start on host 'h2'*" on 1 restart last
finish
