#!/bin/sh
# test: quick kvm namespaces
# Commands lose no disk, and leave nothing behind, if storage isn't mounted or is full, if a machine's directory is a link,
# if other data has taken a disk's place, or if they are killed.
[ "$(id -u)" != 0 ] || [ -n "${HAS_OWN_MOUNTS:-}" ] || HAS_OWN_MOUNTS=1 exec unshare --mount "$0" "$@"
. tests/lib/machine.sh
export FERRY_DATA_DIR="$work/data" FERRY_IMAGE_DIR="$work/images"
machines=$FERRY_DATA_DIR/machines
random() { { head -c 510 /dev/zero && printf '\125\252' && head -c 1048064 /dev/urandom; } >"$work/$1"; }
stop() { ferry kill "$1" >/dev/null && await not test -e "$FERRY_RUNTIME_DIR/$1/control.sock"; }
stopped() { run "$@" >/dev/null && stop "$1"; }
random image
require "an image" ferry image import -q "$work/image" --name tiny
from_image() {
    ferry run tiny --kernel "$GUEST" --append test=idle --name "$1" --memory 32M --disk-size 2M --net none --detach --no-wait &&
        stop "$1"
}

# ---- other data at a disk's path ----
random db && random foreign
require "a machine" stopped db idle --disk "$work/db"
ferry snapshot db good >/dev/null
good=$(cksum <"$work/db")
cp "$work/foreign" "$work/db"
check "a restore undoes what another program has written into the disk" ferry restore db good --yes
check "completely" [ "$(cksum <"$work/db")" = "$good" ]
export RESTIC_PASSWORD=open-sesame
tests/lib/restic_repository.py "$work/repository" $RESTIC_PASSWORD
require "a backup" ferry backup db --to "$work/repository"
require "is restored to the file" ferry backup restore db --disk disk0
check "which is still the machine's disk" ferry restore db good --yes

mv "$work/db" "$work/away" && cp "$work/foreign" "$work/db" && touch "$work/db.map"
check "a start with another file fails" not ferry start db
rm "$work/db.map"
says "and doesn't make that file the disk" 1 "*isn't the file*" ferry restore db good --yes
mv "$work/away" "$work/db" && ferry start db >/dev/null
mv "$work/db" "$work/away" && cp "$work/foreign" "$work/db"
ferry snapshot db running >/dev/null && stop db
says "nor does a snapshot of the running machine" 1 "*isn't the file*" ferry restore db running --yes
mv "$work/away" "$work/db"

require "a machine from an image" from_image copied
ferry snapshot copied good >/dev/null
cp -r "$machines/copied" "$work/copied" && rm -r "$machines/copied" && mv "$work/copied" "$machines"
check "a copy of its directory is restored" ferry restore copied good --yes
cp "$machines/copied/disk" "$work/copied" && mv "$work/copied" "$machines/copied/disk"
says "but not another file in that directory" 1 "*isn't the file*" ferry restore copied good --yes
ferry rm copied --yes >/dev/null 2>&1

# ---- copies ----
mkdir "$work/exports"
step=0
until [ -e "$work/exports/db" ] || [ $step = 50 ]; do
    FERRY_DEBUG_KILL_AT_STEP=$step LD_PRELOAD="$build/tests/machine/disks/kill_at_step.so ${LD_PRELOAD:-}" \
        ferry disk export db/disk0 "$work/exports/db"
    step=$((step + 1))
done >/dev/null 2>&1
check "an export is killed at each step" test $step -gt 1
says "and leaves only the complete copy" 0 db ls -A "$work/exports"
rm "$work/exports/db"
other=$(mktemp -d /dev/shm/ferry-test.XXXXXX) && at_exit "rm -r $other"
chmod 640 "$work/db" && ferry disk move db/disk0 "$other" >/dev/null
says "a move to another file system keeps the mode" 0 640 stat -c %a "$other/db"
ferry rm db --yes 2>/dev/null

# ---- the restore of an overlay from a backup ----
random base
require "a machine has an overlay" stopped thin idle --disk "$work/thin,base=$work/base"
require "and a backup" ferry backup thin --to "$work/repository"
mkdir "$work/before" && cp -a "$machines/thin" "$work/before/machine" && cp -a "$work/thin" "$work/thin.map" "$work/before"
has_its_data() { # the export completes a committed restore, as a start would
    ferry disk export thin/disk0 "$work/exports/thin" && cmp "$work/base" "$work/exports/thin" && rm "$work/exports/thin"
}
survives_each_kill() {
    step=0
    until FERRY_DEBUG_KILL_AT_STEP=$step LD_PRELOAD="$build/tests/machine/disks/kill_at_step.so ${LD_PRELOAD:-}" \
        ferry backup restore thin --disk disk0; do
        echo "killed at step $step"
        has_its_data && ferry backup restore thin --disk disk0 2>&1 | grep "restored disk0 to '$work/thin'" && has_its_data || return
        [ "$(echo "$work"/thin*)" = "$work/thin" ] && [ $((step += 1)) -lt 200 ] || return
        cp -a "$work/before/thin" "$work/before/thin.map" "$work" && rm -r "$machines/thin" && cp -a "$work/before/machine" "$machines/thin"
    done
    [ $step -gt 1 ]
}
check "a killed restore leaves a usable disk, and can be repeated" survives_each_kill
: >"$work/thin"
says "a disk that has become empty isn't backed up" 1 "*disk0*is empty*" ferry backup thin --to "$work/repository" --keep 1
check "so the last good backup brings it back" eval 'ferry backup restore thin --disk disk0 && has_its_data'
ferry rm thin --yes >/dev/null 2>&1

# ---- a machine's directory is a link ----
require "a machine from an image" from_image web
mkdir "$work/ssd" && mv "$machines/web" "$work/ssd" && ln -s "$work/ssd/web" "$machines/web"
mv "$work/ssd" "$work/unmounted"
says "its image stays while the link leads nowhere" 1 "*doesn't point to a machine*" ferry image rm tiny
says "a check reports that" 1 "*doesn't point to a machine*" ferry disk check
says "and the machine isn't removed" 1 "*doesn't point to a machine*" ferry rm web --yes
mv "$work/unmounted" "$work/ssd"
echo notes >"$work/ssd/web/notes"
says "nor while a file of the user is there" 1 "*notes*wasn't created by ferry*" ferry rm web --yes
rm "$work/ssd/web/notes"
check "otherwise it is removed" ferry rm web --yes
says "with the link and its target" 0 "" find "$machines" "$work/ssd" -name web

# ---- storage that isn't mounted, or is full ----
mkdir "$work/volume"
attach() { mount --bind "$work/volume" "$work/ssd"; }
detach() { umount --lazy "$work/ssd"; }
attach && from_image web >/dev/null && ferry disk move web/disk0 "$work/ssd" >/dev/null && detach
says "a machine isn't removed without its disk" 1 "*ssd' isn't mounted*--yes*" ferry rm web
says "unless the user says so" 0 "*warning: web: not deleting disk */ssd/disk *" ferry rm web --yes

attach && random ssd/raw && qemu-img create -q -f qcow2 "$work/ssd/db.qcow2" 1M
require "a machine on that storage" stopped db idle --disk "$work/ssd/raw" --disk "$work/ssd/db.qcow2"
detach && cp "$work/volume/raw" "$work/volume/db.qcow2" "$work/ssd"
says "an older copy in the mount point isn't exported" 1 "*may be an outdated copy*" ferry disk export db/disk0 "$work/exports/db"
says "or moved" 1 "*may be an outdated copy*" ferry disk move db/disk0 "$work/moved"
says "or converted" 1 "*may be an outdated copy*" ferry disk convert db
from_image web >/dev/null
says "and no disk moves beside it" 1 "*isn't mounted*" ferry disk move web/disk0 "$work/ssd"

export FERRY_DATA_DIR="$work/small/data"
mkdir "$work/small" && mount -t tmpfs -o size=8M none "$work/small" && at_exit "umount --lazy $work/small"
random full
require "a machine with a small data directory" stopped full idle --disk "$work/full"
head -c 9M /dev/zero >"$work/small/filler" 2>/dev/null
says "a move that can't be recorded fails" 1 "*cannot move the disk*No space*" ferry disk move full/disk0 "$work/moved"
says "also to another file system" 1 "*cannot move the disk*" ferry disk move full/disk0 "$other"
check "and leaves the disk in its place" test -e "$work/full" -a ! -e "$work/moved" -a ! -e "$other/full"
rm "$work/small/filler"
require "an image-based machine has its disk there" from_image inside
head -c 9M /dev/zero >"$work/small/filler" 2>/dev/null
says "moving that disk away frees enough space" 0 "$work/outside" ferry disk move inside/disk0 "$work/outside"
check "and keeps its data" sh -c "ferry disk export inside/disk0 $work/inside.raw && cmp -n 1048576 $work/inside.raw $work/image"
rm "$work/small/filler"
require "another disk is there" from_image held
exec 8<"$(ferry inspect held | jq -r '.disks[0].path')" 9<"$(ferry inspect held | jq -r '.disks[0].path').map"
head -c 9M /dev/zero >"$work/small/filler" 2>/dev/null
says "a move that frees no space reports where the disk is" 1 "*moved the disk to*rerun*" ferry disk move held/disk0 "$work/later"
exec 8<&- 9<&-
rm "$work/small/filler"
check "repeating it completes the move" ferry disk move held/disk0 "$work/later"
check "without losing data" sh -c "ferry disk export held/disk0 $work/later.raw && cmp -n 1048576 $work/later.raw $work/image"
finish
