#!/bin/sh
# test: check kvm
# A snapshot stores what has changed since its parent, and a removed one is merged into its children.
. tests/lib/migration.sh
FERRY_RUNTIME_DIR=$work/a
snapshots=$FERRY_RUNTIME_DIR/.machines/web/snapshots
log=$FERRY_RUNTIME_DIR/web/console.log
disk=$work/disk.img
rounds() { grep -c "blk loop requests" "$log"; }
more_than() { [ "$(rounds)" -gt "$1" ]; }
# The guest writes random blocks of the first 2 MiB, and checks those that it has written before.
goes_on() { await more_than "$(rounds)" && ! grep "blk error" "$log"; }
field() { ferry snapshot ls web --format json | jq -r --arg name "$1" ".[] | select(.name == \$name) | .$2"; }
is_small() { [ "$(du -ck "$snapshots/$1"/0* | tail -1 | cut -f1)" -lt 3000 ]; }
# The disk of a paused machine is what its snapshot must have.
take() { ferry pause web && cp "$disk" "$work/$1.expected" && ferry snapshot web "$@" && ferry resume web; }
have_contents() { python3 tests/machine/migrate/snapshot_contents.py "$snapshots" "$work" "$@"; }
# How many MiB a command reads.
reads() { sh -c '"$@" >/dev/null && awk "/^rchar/ { print int(\$2 / 1048576) }" /proc/$$/io' sh "$@"; }

head -c 24M /dev/urandom >"$disk"
if cp --reflink=always "$disk" "$work/shared" 2>/dev/null; then
    skip_all "layers" "this file system shares blocks, so snapshots need no layers"
fi
run web "blk mode=loop size=2M seconds=0" --disk "$disk,format=raw" >/dev/null
goes_on
check "the first snapshot" take first
check "the guest writes" goes_on
check "a second one" take second --disks-only
check "has only the changes" is_small second
check "but all of them" have_contents first second
if [ -r /proc/self/io ]; then
    check "the machine knows them, so the disk isn't read" [ "$(reads ferry snapshot web busy)" -lt 8 ]
else
    ferry snapshot web busy >/dev/null
fi
check "also of a guest that writes meanwhile" is_small busy
says "back to it" 0 "web" ferry restore web busy --yes
check "memory and layers are of one moment" goes_on

# ---- without marks ----
ferry snapshot web compared >/dev/null
check "a new process has no marks, and the layer is small all the same" is_small compared
ferry restore web compared --yes >/dev/null
check "it has what the guest wrote during the comparison" goes_on
ferry snapshot web dropped --disks-only >/dev/null
ferry pause web >/dev/null
printf outside | dd of="$disk" bs=1M seek=20 conv=notrunc status=none
check "the latest snapshot goes" ferry snapshot rm web dropped --wait
check "then the marks aren't those since the parent" take after-removal --disks-only
check "so the disk is compared" have_contents after-removal

# The map of changes outlasts a migration that fails, and the machine's process.
says "a migration that fails" 1 "*" ferry migrate web tcp://127.0.0.1:1
goes_on
ferry kill web >/dev/null
ferry start web >/dev/null
goes_on
[ ! -r /proc/self/io ] || check "the next snapshot doesn't read the disk" [ "$(reads ferry snapshot web restarted --disks-only)" -lt 8 ]
check "another one" take after-migration --disks-only
check "has all changes" have_contents after-migration
check "a disk that has grown" ferry set web --disk disk0,size=26M
check "gets a snapshot" take grown --disks-only
check "with all of it" have_contents grown

# ---- merging, while the machine runs ----
says "a snapshot in the middle goes at once, although its merge must wait" 0 "second" \
    flock -s -o "$snapshots/.." ferry snapshot rm web second
check "the merge ends in the background" await [ ! -e "$snapshots/second" ]
says "the next one follows the one before" 0 "first" field busy parent
check "and is still small" is_small busy
whole=$(stat -c %i "$snapshots/first/0")
check "the oldest one goes" ferry snapshot rm web first --wait
check "and its child takes its file" [ "$(stat -c %i "$snapshots/busy/0")" = "$whole" ]
check "later ones are as before" have_contents after-removal after-migration grown
check "the guest hasn't noticed" goes_on
ferry restore web busy --yes >/dev/null
check "the child fits its memory" goes_on
FERRY_FAILURE_POINT=merge-copied "$DEFECTS/ferry" snapshot rm web compared --wait >/dev/null 2>&1
says "a merge that was killed is reported" 0 "*space until they're merged*" ferry snapshot ls web
check "the next snapshot completes it, and can have the name" take compared --disks-only
check "nothing is lost" have_contents after-removal compared
says "rm needs something to do" 2 "*specify a snapshot*--wait*" ferry snapshot rm web
ferry kill web >/dev/null
check "the machine goes with its snapshots" ferry rm web

# ---- a full file system, which has the disk, too ----
mkdir "$work/small"
if ! mount -t tmpfs -o size=16M none "$work/small" 2>/dev/null; then
    skip_all "a full file system" "no tmpfs can be mounted here"
fi
at_exit 'ferry kill web >/dev/null 2>&1; umount -l "$work/small"'
export FERRY_DATA_DIR="$work/small/data"
snapshots=$FERRY_DATA_DIR/machines/web/snapshots
disk=$work/small/disk.img
change() { head -c 1M /dev/urandom | dd of="$disk" bs=1M seek="$1" iflag=fullblock conv=notrunc status=none; } # MIB
fill_up() { cat /dev/zero >"$work/small/filler" 2>/dev/null; }
head -c 4M /dev/urandom >"$disk"
run web "blk mode=loop size=1M seconds=0" --disk "$disk,format=raw" >/dev/null
goes_on
take first --disks-only >/dev/null
for number in 2 3; do # it is started again, so that it has no marks
    ferry kill web >/dev/null
    change "$number"
    ferry start web >/dev/null
    take "with$number" --disks-only >/dev/null
done
requests() { sed -n 's/.*blk loop requests=\([0-9]*\).*/\1/p' "$log" | tail -1; }
has_made() { [ "$(requests)" -gt "$1" ]; }
goes_on
await has_made $(($(requests) + 100)) # more than will fit
fill_up
truncate -s -64K "$work/small/filler"
says "there is no space for a layer" 1 "*No space left on device*snapshots are unaffected*" \
    ferry snapshot web more --disks-only
check "the guest goes on" goes_on
says "nor for a merge" 1 "*No space left on device*Free up space*ferry snapshot rm web --wait*" \
    ferry snapshot rm web with2 --wait
check "nothing is lost" have_contents first with3
rm "$work/small/filler"
check "the merge continues" ferry snapshot rm web --wait
check "the failed snapshot has lost no marks" take more --disks-only
check "all have their contents" have_contents first with3 more
fill_up
check "the latest one can go without any free space" ferry snapshot rm web more --wait
fill_up
truncate -s -64K "$work/small/filler"
check "the oldest one needs no space for a second disk" ferry snapshot rm web first --wait
check "the last one is whole" have_contents with3
finish
