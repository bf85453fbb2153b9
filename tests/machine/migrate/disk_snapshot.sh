#!/bin/sh
# test: check kvm
# Snapshots with disks: `ferry snapshot MACHINE SNAPSHOT`, and the way back.
. tests/lib/migration.sh
FERRY_RUNTIME_DIR=$work/run
export FERRY_RUNTIME_DIR
mkdir "$FERRY_RUNTIME_DIR"
own=$FERRY_RUNTIME_DIR/.machines/web
log=$FERRY_RUNTIME_DIR/web/console.log
is() { [ "$(ferry ps -a --format json | jq -r '.[] | select(.name == "web") | .state')" = "$1" ]; }
rounds() { grep -c "blk loop requests" "$log"; }
more_than() { [ "$(rounds)" -gt "$1" ]; }
# The guest writes random blocks, and checks those that it has written before. What they must be is in its memory.
goes_on() { await more_than "$(rounds)" && ! grep "blk error" "$log"; }

truncate -s 16M "$work/base.img"
yes | head -c 104857600 >"$work/second.img"
ferry run --kernel "$GUEST" --name web --append "test=blk mode=loop seconds=3000" --memory 64M --detach \
    --disk "$work/disk.img,base=$work/base.img" --disk "$work/second.img,format=raw" >/dev/null
check "a guest that checks its disk" goes_on
says "a snapshot" 0 "first" ferry snapshot web first
check "the machine goes on" goes_on
says "a second one" 0 "second" ferry snapshot web second
says "there is only one of each name" 1 "*'web' already has a snapshot named 'second'*" ferry snapshot web second
says "a list" 0 "first second first true" \
    sh -c 'ferry snapshot ls web --format json | jq -r ".[] | [.name, .parent, if .present then .present else empty end] | join(\" \")" | xargs'
check "the machine goes on after it" goes_on
ferry snapshot web third >/dev/null
says "one in the middle can go, while the machine runs" 0 "second" ferry snapshot rm web second
says "the next one follows the one before" 0 "first" sh -c 'ferry snapshot ls web --format json | jq -r ".[] | select(.name == \"third\") | .parent"'
ferry snapshot rm web third >/dev/null
says "so do the present disks" 0 "first" sh -c 'ferry snapshot ls web --format json | jq -r ".[] | select(.present) | .name"'
ferry snapshot web second >/dev/null

says "a name may be that of a file of ferry's" 0 "present" ferry snapshot web present
says "also when it goes" 0 "present" ferry snapshot rm web present
says "a file has no disks" 2 "*--disks-only with a snapshot file*" ferry snapshot web "$work/file" --disks-only
echo precious >"$work/notes"
says "a file doesn't replace another kind of file" 1 "*notes' already exists and is not a snapshot*" ferry snapshot web "$work/notes"
says "a wrong name doesn't become a file" 2 "*invalid snapshot name 'a b'*" ferry snapshot web 'a b'
says "the arguments in the wrong order" 1 "*machine 'first' not found*" ferry restore first web

# ---- the way back ----
says "later changes aren't lost without a word" 1 "*'web' without confirmation*would be lost*" ferry restore web first </dev/null
check "it still runs" is running
says "back to the first one" 0 "web" ferry restore web first --yes
check "memory and disk are of one moment" goes_on
says "and forward again" 0 "web" ferry restore web second --yes
check "which is one moment, too" goes_on
says "the file of a running machine can go" 0 "second" ferry snapshot rm web second
check "it goes on without it" goes_on

# ---- the guest runs meanwhile ----
mkdir "$work/slow"
truncate -s 300M "$work/slow.img"
mkfs.ext4 -q "$work/slow.img" 2>/dev/null
if mount -o loop "$work/slow.img" "$work/slow" 2>/dev/null; then
    python3 tests/machine/migrate/frozen_snapshot.py "$FERRY_RUNTIME_DIR/web/control.sock" "$work/slow/memory" "$work/frozen" >"$work/answer" &
    check "a snapshot that can't be written yet" await [ -e "$work/frozen" ]
    check "doesn't hold up the guest" goes_on
    rm "$work/frozen"
    wait
    check "it is complete later" grep '"paused_ns"' "$work/answer"
    umount "$work/slow"
else
    skip "the guest runs meanwhile" "no file system can be mounted here"
fi

# ---- a command that is killed ----
ferry snapshot web killed >/dev/null 2>&1 &
has_begun() { [ -e "$own/snapshots/.partial/1" ] || [ -e "$own/snapshots/killed" ]; }
await has_begun
kill -9 $! 2>/dev/null
wait
check "the guest doesn't notice" goes_on
[ -d "$own/snapshots/killed" ] || check "the name is free" await ferry snapshot web killed
says "only one command works on snapshots" 1 "*another snapshot operation*'web'*" \
    flock "$own/snapshots" ferry snapshot web third
says "also to remove one" 1 "*another snapshot operation*" flock "$own/snapshots" ferry snapshot rm web first

# ---- a machine that dies ----
ferry kill web >/dev/null
for point in copied paused unmapped written; do
    FERRY_FAILURE_POINT=snapshot-$point "$DEFECTS/ferry" start web >/dev/null
    await is running
    says "a machine that dies when its snapshot is $point" 1 "*" ferry snapshot web "$point"
    check "has no such snapshot" [ ! -e "$own/snapshots/$point" ]
    await is ended
done
says "it starts again" 0 "web" ferry start web
check "and its disk is as it should be" goes_on

# ---- a stopped machine ----
ferry kill web >/dev/null
says "a machine that is just starting isn't copied" 1 "*another*locked machine 'web'*" flock "$own/migration" ferry snapshot web starting
says "a stopped machine's disks" 0 "stopped" ferry snapshot web stopped
cp "$work/disk.img" "$work/before"
echo changed | dd of="$work/disk.img" conv=notrunc 2>/dev/null
says "come back" 0 "*ferry start web*" ferry restore web stopped --yes
check "as they were" cmp "$work/disk.img" "$work/before"
check "and the machine doesn't start by itself" is ended
echo changed | dd of="$work/disk.img" conv=notrunc 2>/dev/null

# A restore that a power failure has interrupted, when its first file was in place.
jq '. + {snapshot: "stopped"}' "$own/snapshots/stopped/snapshot.json" >"$own/restoring"
cp "$work/before" "$work/disk.img.restored"
mkdir "$work/unmounted"
mv "$work"/disk.img* "$work/unmounted"
says "it isn't completed without the disks' storage" 1 "*disk.img.restored*" ferry start web
mv "$work/unmounted"/* "$work"
says "an interrupted restore is completed" 0 "web" ferry start web
check "before the machine uses its disks" [ ! -e "$work/disk.img.restored" ]
check "nothing is left of it" [ ! -e "$own/restoring" ]
ferry kill web >/dev/null

# ---- a disk that another machine has now ----
ferry run --kernel "$GUEST" --name heir --append test=idle --memory 32M --detach --disk "$work/second.img,format=raw" >/dev/null
ferry kill heir >/dev/null
cp "$work/second.img" "$work/inherited"
says "isn't replaced, even if that one is stopped" 1 "*machine 'heir' depends on '*second.img'*" ferry restore web stopped --yes
check "it is as it was" cmp "$work/second.img" "$work/inherited"

# ---- a second machine ----
ferry snapshot heir seed >/dev/null
says "a name that is taken" 1 "*machine 'web' already exists*" ferry restore heir seed --name web
says "a second machine from a snapshot" 0 "twin" ferry restore heir seed --name twin
check "has a disk of its own, with the same contents" cmp "$work/second.img" "$FERRY_RUNTIME_DIR/.machines/twin/disk"
ferry run --kernel "$GUEST" --name card --append test=idle --memory 32M --net user --detach >/dev/null
ferry snapshot card seed >/dev/null
says "the first one can run meanwhile" 0 "card2" ferry restore card seed --name card2
for what in .uuid '.nets[0].mac'; do
    check "each has its own $what" [ "$(ferry inspect card | jq -r "$what")" != "$(ferry inspect card2 | jq -r "$what")" ]
done
ferry kill twin card card2 >/dev/null
ferry rm twin card card2 >/dev/null

# Of an image. The machine runs no longer than its firmware does here.
own_key() { cut -d ' ' -f 2 "$FERRY_RUNTIME_DIR/.machines/$1/ssh_host_key.pub"; }
truncate -s 16M "$work/image.img"
mkfs.ext4 -q "$work/image.img" 2>/dev/null
export FERRY_IMAGE_DIR="$work/images"
echo '#!/bin/own-script' >"$work/user-data"
if ferry image import "$work/image.img" --name tiny >/dev/null 2>&1 &&
    ferry run tiny --user-data "$work/user-data" --force --no-wait --detach --name origin >/dev/null 2>&1; then
    check "a snapshot of a machine from an image" await ferry snapshot origin first
    says "and a second one of it" 0 "branch" ferry restore origin first --name branch
    check "which has another host key" [ "$(own_key origin)" != "$(own_key branch)" ]
    check "inherits the user data" grep -q own-script "$FERRY_RUNTIME_DIR/.machines/branch/seed.iso"
    check "and keeps the image" [ "$(find "$work"/images/images/*/users -name 'branch-*' | wc -l)" = 1 ]
    ferry kill origin branch >/dev/null 2>&1
    ferry rm origin branch >/dev/null
else
    skip "a machine from an image" "no image can be made or run here"
fi
ferry rm heir >/dev/null
says "until that one is gone" 0 "*ferry start web*" ferry restore web stopped --yes

# ---- to another host ----
disk_guest() { # NAME MODE SOURCE [OPTION]...: runs to its end
    guest_name=$1 guest_mode=$2
    shift 2
    "$@" --kernel "$GUEST" --name "$guest_name" --append "test=blk mode=$guest_mode offset=1M size=4M" --memory 64M \
        --net none --no-wait --detach >/dev/null
    await grep -q 'result=' "$FERRY_RUNTIME_DIR/$guest_name/console.log"
    grep 'result=pass' "$FERRY_RUNTIME_DIR/$guest_name/console.log"
}
disk_guest sender write ferry run --disk "$work/sent.img,base=$work/image.img"
await ferry snapshot sender first
says "a snapshot as a file" 0 "*sent.ova*" ferry snapshot export sender first "$work/sent.ova"
check "has what came from the base, and what the guest wrote" disk_guest receiver check ferry snapshot import "$work/sent.ova"
says "nothing is left of a file that can't be written" 1 "*cannot export*" ferry snapshot export sender first "$work/nowhere/sent.ova"
ferry rm sender receiver >/dev/null

# ---- what can't be done ----
says "a machine without the snapshot" 1 "*no snapshot named 'nowhere'*ferry snapshot ls web*" ferry restore web nowhere
says "a machine that isn't there" 1 "*machine 'nope' not found*" ferry snapshot nope first
says "a snapshot that isn't there" 1 "*'web' has no snapshot named 'nowhere'*" ferry snapshot rm web nowhere
ferry run --kernel "$GUEST" --append test=idle --memory 32M --detach >"$work/name"
says "a machine without a name" 1 "*named snapshot*--name*" ferry snapshot "$(cat "$work/name")" first
ferry kill "$(cat "$work/name")" >/dev/null
check "rm removes the snapshots" ferry rm web
check "all of them" [ ! -e "$own" ]

# ---- a full disk ----
mkdir "$work/small"
if mount -t tmpfs -o size=3M none "$work/small" 2>/dev/null; then
    head -c 2097152 /dev/urandom >"$work/small/disk"
    ferry run --kernel "$GUEST" --name full --append "test=idle" --memory 32M --detach \
        --disk "$work/small/disk,format=raw" >/dev/null
    says "a snapshot elsewhere" 0 "first" ferry snapshot full first
    says "there is no space for the way back" 1 "*No space left on device*" ferry restore full first --yes
    check "so the machine runs on" [ "$(ferry ps --format json | jq -r '.[].state')" = running ]
    check "and nothing is left of the attempt" [ "$(ls "$work/small")" = disk ]
    full=$FERRY_RUNTIME_DIR/.machines/full/snapshots
    mkdir "$work/tiny"
    mount -t tmpfs -o size=2200K none "$work/tiny"
    mv "$full" "$full.kept"
    mkdir "$full"
    mount --bind "$work/tiny" "$full"
    says "there is no space for the memory" 1 "*No space left on device*snapshots are unaffected*" ferry snapshot full second
    check "the machine runs on again" [ "$(ferry ps --format json | jq -r '.[].state')" = running ]
    check "and the space is free" [ -z "$(ls -A "$full")" ]
    umount "$full" "$work/tiny"
    ferry kill full >/dev/null
    umount -l "$work/small" # a process that ends may still have it
else
    skip "a full disk" "no tmpfs can be mounted here"
fi
finish
