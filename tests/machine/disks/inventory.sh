#!/bin/sh
# test: check kvm
# What happens to the files of disks when machines migrate, come back and are removed, even if the evidence is old or
# damaged.
. tests/lib/migration.sh
export FERRY_IMAGE_DIR="$work/images"
a=$work/a/.machines b=$work/b/.machines

random() { { printf '\0\0\0\0' && head -c 1048572 /dev/urandom; } >"$1"; }
new() { # NAME [OPTION]...: a machine on host a with the file NAME.img
    local name="$1"
    shift
    [ -e "$work/$name.img" ] || random "$work/$name.img"
    at a run "$name" idle --disk "$work/$name.img" "$@" >/dev/null
}
take() { # HOST [OPTION]...
    local host="$1"
    shift
    heard=$(mktemp "$work/heard.XXXXXX")
    FERRY_RUNTIME_DIR=$work/$host ferry receive --listen tcp://127.0.0.1:0 --token secret --allow-images "$@" \
        >"$heard" 2>&1 </dev/null &
    receiver=$!
    echo $receiver >>"$work/receivers"
    await grep -q '^token ' "$heard"
    place=$(sed -n 's/^listening at //p' "$heard")
}
send() { # FROM NAME [OPTION]...
    local from="$1" name="$2"
    shift 2
    at "$from" ferry migrate "$name" "$place" --token secret --downtime 5s --disks copy "$@"
}
move() { # FROM NAME [OPTION OF THE TARGET]...
    local from="$1" name="$2"
    shift 2
    take "$(other "$from")" "$@"
    send "$from" "$name" || { await gone "$receiver"; return 1; }
    await is_at "$from" "$name" ended
}
ends() { at "$1" ferry kill "$2" >/dev/null && await is_at "$1" "$2" ended; }
field() { at "$1" ferry disk inspect "$2" | jq -r ".$3"; }
write() { echo "$2" | dd of="$1" bs=4k seek=9 conv=notrunc status=none; }

# ---- a file of the user ----
random "$work/real.img"
ln -s real.img "$work/db.img"
chmod 640 "$work/real.img"
random "$work/linked.img"
ln "$work/linked.img" "$work/link"
new db --disk "$work/linked.img"
uuid=$(field a db/disk0 uuid)
says "a disk is listed" 0 "DISK*db/disk0 *current *1 MiB*user *db *$work/db.img*" at a ferry disk ls
says "a machine's disk can't be removed" 1 "*'db' depends on*" at a ferry disk rm "$uuid"
require "the machine migrates" move a db
says "the disk keeps its UUID" 0 "$uuid" field b db/disk0 uuid
says "the source has an old copy, and knows where the disk went" 0 "old $place" field a db/disk0 'state + " " + .moved_to'
says "which doesn't start by mistake, under any name" 1 "*is an old copy*'db'*" at a run second idle --disk "$work/link"
check "pruning" at a ferry prune disks --yes --old
check "leaves the user's files" [ -e "$work/db.img" ]
write "$b/db/disk" "first on b"
write "$b/db/disk1" "second on b"
require "the machine comes back" move b db
check "the target of the symbolic link has the new contents" cmp "$work/real.img" "$b/db/disk"
says "and its mode" 0 640 stat -c %a "$work/real.img"
check "so has a hard link" cmp "$work/link" "$b/db/disk1"
says "the user's file is the current disk again" 0 "current $work/db.img" field a db/disk0 'state + " " + .path'
says "an old copy isn't pruned without proof" 0 "*no newer copy is known*" at b ferry prune disks --yes
says "unless the user says so" 0 "*db/disk0*db/disk1*Freed*" at b ferry prune disks --yes --old
says "then nothing is listed" 0 "[[]]" at b ferry disk ls --format json

require "it leaves again" move a db
cp "$a/db/migration" "$work/record"
truncate -s 40 "$a/db/migration"
says "a damaged record of the departure proves nothing" 1 "*db.img*data that you still need*" move b db
cp "$work/record" "$a/db/migration"
touch -r "$work/real.img" "$work/time"
write "$work/real.img" edited
says "an edited file has diverged" 1 "db/disk0: *diverged*" at a ferry disk check
says "and isn't overwritten" 1 "*changes*anywhere else*ferry disk outdate db/disk0*" move b db
touch -r "$work/time" "$work/real.img"
says "nor with its old time" 1 "*data that you still need*" move b db
check "the user chooses the other copy" at a ferry disk outdate db/disk0
check "the file is as it was" grep -q edited "$work/real.img"
FERRY_FAILURE_POINT=target-before-loaded:stop PATH=$DEFECTS:$PATH take a
send b db >"$work/sent" 2>&1 &
await grep -q '^State:.T' "/proc/$receiver/status"
says "a copy that is arriving isn't pruned" 0 "*'db' is migrating*" at a ferry prune disks --yes
write "$work/real.img" meanwhile
kill -CONT "$receiver"
wait $!
check "a change during the migration ends it" grep "modified.*during the migration" "$work/sent"
check "and stays" grep -q meanwhile "$work/real.img"
kill -KILL "$receiver"
await gone "$receiver"
staged_is_gone() { ! ls "$work"/*.incoming-*; }
check "the unused copy is deleted" await staged_is_gone
says "a file that was partly overwritten doesn't start" 1 "*linked.img*partial copy*" at a ferry start --force db
at a ferry disk outdate db/disk0 >/dev/null
require "the machine comes back at last" move b db
check "with its contents" cmp "$work/real.img" "$b/db/disk"
ends a db
says "its removal" 0 "" at a ferry rm db
check "leaves the user's files" cmp "$work/link" "$b/db/disk1"

# ---- a machine returns without one of its disks ----
new light --disk "$work/left.img,size=1M"
require "a machine leaves with two disks" move a light
require "loses one" at b ferry set light --remove disk1 --force
require "and returns" move b light
says "its old copy isn't attached by mistake" 1 "*old copy*ferry disk rm light/left.img*" at a ferry set light --disk "$work/left.img"
says "not even to another machine" 1 "*old copy*" at a run second idle --disk "$work/left.img"
require "the user follows the advice" at a ferry disk rm light/left.img
check "and can attach the file" at a ferry set light --disk "$work/left.img"
at a ferry rm --force --yes light >/dev/null
at b ferry rm --yes light >/dev/null

# ---- both copies have run ----
check "an old copy starts with force" at b ferry start --force db
says "and begins a state of its own" 0 4 field b db/disk0 'history | length'
ends b db

# ---- detached disks, and disks that others need ----
uuid=$(field b db/disk1 uuid)
at b ferry set db --remove disk1 >/dev/null
says "a removed disk is detached" 0 detached field b "$uuid" state
says "isn't pruned" 0 "Nothing to prune" at b ferry prune disks --yes --old
says "and doesn't go with its machine unasked" 1 "*disk1*anywhere else*--yes*" at b ferry rm db
mv "$b/db/disks.json" "$work/disks.json"
echo '{"version": 1, "disks": [' >"$b/db/disks.json"
says "a damaged inventory is reported" 1 "db: *disks.json*" at b ferry disk check
says "the disk is found without it" 0 unknown field b "$b/db/disk1" state
says "and still protected" 1 "*disk1*anywhere else*" at b ferry rm db
mv "$work/disks.json" "$b/db/disks.json"
at b run reader idle --disk "$b/db/disk1,ro" --disk "$work/reader.img,size=1M" >/dev/null
at b ferry snapshot reader first --disks-only >/dev/null
ends b reader
says "a stopped machine keeps the disk" 1 "*machine 'reader' depends on*" at b ferry disk rm "$uuid"
says "and the disk's machine" 1 "*machine 'reader' depends on*" at b ferry rm db --yes
at b ferry set reader --remove disk0 >/dev/null
says "so does a snapshot" 1 "*snapshot 'reader@first' depends on*" at b ferry rm db --yes
echo damaged >"$b/reader/snapshots/first/snapshot.json"
says "also one that can't be read" 1 "*'reader'*which files*" at b ferry rm db --yes
answer() { echo "$1" | at b script -qc "ferry rm reader" /dev/null; }
says "a terminal is asked about snapshots" 0 "*will delete snapshot first*Continue?*nothing was deleted*" answer n
says "and can agree" 0 "*Continue?*" answer y
at b ferry set db --disk "$b/db/disk1" >/dev/null
says "a disk that is added again is the same disk" 0 "$uuid" field b db/disk1 uuid

# ---- a copy of the data directory ----
mkdir -m 700 "$work/c"
tar -C "$work/b" -c .machines | tar -C "$work/c" -x
check "a machine starts from a copy of the data directory" at c ferry start db
says "with the disks there" 0 "*\"$work/c/.machines/db/disk\"*" at c ferry inspect db
ends c db
says "a disk that has migrated from a user's file doesn't go unasked" 1 "*most recent copy*--yes*" at c ferry rm db
says "ferry rm says what it deletes" 0 "db: will delete disk $work/c/.machines/db/disk (1 MiB)*" at c ferry rm db --yes
check "and leaves the original" [ -e "$b/db/disk" ]

# ---- a number that is used again ----
at b ferry start db >/dev/null
at b live_change db --remove disk1 --force
mkdir "$work/new"
require "a machine leaves without one of its disks" move b db --new-disks "$work/new"
at a live_change db --disk "$work/scratch.img,size=1M" >/dev/null
says "a disk that is only plugged in isn't forgotten" 1 "*in use*" at a ferry disk rm "$work/scratch.img"
at b run reader idle --disk "$b/db/disk,ro" >/dev/null
ends b reader
write "$work/new/db-disk.img" "on a"
require "and comes back with another one" move a db
check "the detached disk stays" grep -q "second on b" "$b/db/disk1"
check "and so does an old copy that another machine needs" grep -q "first on b" "$b/db/disk"
at b ferry rm reader
cp "$b/db/description.json" "$work/description.json"
: >"$b/db/description.json"
says "nothing is pruned while a description is damaged" 1 "*unreadable*which files*" at b ferry prune disks --yes --old
cp "$work/description.json" "$b/db/description.json"
says "the old copy is pruned when nobody needs it" 0 "*db/disk?Deleting*Freed*" at b ferry prune disks --yes
says "ferry's disks are removed wherever they are" 0 "*will delete*new/db-disk.img*will keep your file*scratch.img*" at a ferry rm db --yes
check "so nothing is left" rmdir "$work/new"

# ---- a file that both hosts reach ----
take a
check "a machine takes its files along" send b db --disks shared
await is_at b db ended
ends a db
at b ferry disk rm "$uuid" >/dev/null
says "they aren't old copies, also while it is stopped" 1 "*would delete*only copy*" at b ferry rm db

# ---- a restore doesn't turn the history back ----
new back
at a ferry snapshot back early >/dev/null
check "a machine migrates there and back" eval 'move a back && move b back'
check "a snapshot from before is restored" at a ferry restore back early --yes
check "the machine still replaces its old copies" eval 'move a back && move b back'
ends a back

# ---- nor does it overwrite a file that waits for another machine ----
at a run twin idle --disk "$work/back.img" >/dev/null
require "a second machine takes the file's disk away" move a twin
says "the first one can't be restored" 1 "*is an old copy*'twin'*" at a ferry restore back early --yes --disks-only
ends b twin
at a ferry rm twin 2>/dev/null

# ---- a restore that is killed ----
dies_at() { ! FERRY_FAILURE_POINT=$1:kill PATH=$DEFECTS:$PATH at a ferry restore killed early --yes --disks-only; }
has_copy() { ls "$work"/killed.img.restored*; }
new killed
at a ferry snapshot killed early >/dev/null
write "$work/killed.img" "after the snapshot"
require "a restore dies before its commit" dies_at restore-copied
check "its copy is deleted" await not has_copy
at a ferry start killed >/dev/null
require "a restore dies after its commit" eval 'dies_at restore-committed && has_copy'
at a ferry prune --yes >/dev/null
at a ferry rm killed 2>/dev/null
check "the machine's removal completes it" not grep -q "after the snapshot" "$work/killed.img"

# ---- read-only files in doubt don't block a return ----
random "$work/doubt.iso"
new doubt --disk "$work/doubt.iso,ro"
reuse() { take a && send b doubt --disks auto && await is_at b doubt ended; }
hide_iso() { iso=$(field b doubt/disk1 path) && cp -p "$iso" "$work/hidden" && mv "$work/hidden" "$iso"; }
require "a machine comes back to its read-only file" eval 'move a doubt && hide_iso && reuse'
require "and migrates to a host whose copy was touched" move a doubt
touch -r "$work/doubt.iso" "$work/time" && write "$work/doubt.iso" edited && touch -r "$work/time" "$work/doubt.iso"
require "it comes back after a hidden change to the file" eval 'hide_iso && reuse'
check "with the contents that the guest knows" cmp "$iso" "$(field a doubt/disk1 path)"
ends a doubt

# ---- other files of the user ----
echo mine | tee "$work/fresh.img.new" "$work/fresh.img.map" >"$a/back/disk.bak"
says "a new disk doesn't replace a file with the name of its map" 1 "*fresh.img.map*Move*" \
    at a ferry set back --disk "$work/fresh.img,size=1M"
check "nor one with a similar name" grep -q mine "$work/fresh.img.new"
says "a file in the machine's directory isn't deleted" 1 "*disk.bak*wasn't created by ferry*" at a ferry rm back --yes
random "$work/small.img"
says "a change that fails" 1 "*nowhere*" at a ferry set back --disk "$work/small.img,size=2M" --disk "$work/nowhere/x,size=1M"
says "enlarges no file" 0 1048576 stat -c %s "$work/small.img"

# ---- a temporary machine with files of the user ----
random "$work/brief.iso"
new brief --rm --disk "$work/brief.iso,ro"
require "a temporary machine migrates" move a brief
ends b brief
require "and keeps the copy of a user's file at its end" at b ferry start brief
iso=$(field b brief/disk1 path)
cp "$iso" "$work/hidden" && mv "$work/hidden" "$iso" # now host a only reaches the open file of disk0
take a
require "it comes back without being told to copy" send b brief --disks auto
await is_at b brief ended
says "a read-only disk that needed no copy doesn't count as shared" 1 "" test "$(field b brief/disk1 state)" = shared
says "the user's file is current again, although this host reaches the other one" 0 "$work/brief.img" field a brief/disk0 path
ends a brief

# ---- UEFI variables in a file of the user ----
use_fake_ssh
move_stopped() { at "$1" ferry migrate uefi "$(other "$1")" --offline --disks copy; }
at a ferry run --name uefi --detach --force --firmware uefi --memory 128M --disk "$work/uefi.img,size=1M" \
    --firmware-vars "$work/variables" >/dev/null
ends a uefi 2>/dev/null || await is_at a uefi ended # not every KVM can run firmware
require "a machine with UEFI migrates" move_stopped a
write "$b/uefi/uefi-variables" "set on b"
require "and comes back" move_stopped b
check "the user's file has its variables" grep -q "set on b" "$work/variables"
require "it leaves again" move_stopped a
write "$work/variables" edited
says "variables that were edited meanwhile aren't overwritten" 1 "*variables'*Move it aside*" move_stopped b
rm "$work/variables"
require "without that file, the machine comes back" move_stopped b
check "to the same path" grep -q "set on b" "$work/variables"

# ---- the target loses its power ----
lose_power() { # FROM NAME
    local pid pids=
    FERRY_FAILURE_POINT=target-round:stop PATH=$DEFECTS:$PATH take "$(other "$1")"
    send "$1" "$2" >/dev/null 2>&1 &
    await grep -q '^State:.T' "/proc/$receiver/status"
    for pid in $(pgrep -x ferry-keeper); do ! is_ours "$pid" || pids="$pids $pid"; done
    # shellcheck disable=SC2086 # a list
    kill -KILL $pids "$receiver"
    wait $! "$receiver" 2>/dev/null || true
}
new half
lose_power a half
says "half a copy doesn't start" 1 "*finish*Retry the migration*" at b ferry start half
says "nor with force" 1 "*finish*Retry the migration*" at b ferry start --force half
says "nor as another machine" 1 "*partial copy*" at b run second idle --disk "$b/half/disk" --force
cp "$b/half/migration" "$work/record"
echo damaged >"$b/half/migration"
says "nor with a damaged record" 1 "*finish*Retry the migration*" at b ferry start --force half
cp "$work/record" "$b/half/migration"
rm "$b/half/disks.json"
says "nor without the inventory" 1 "*finish*Retry the migration*" at b ferry start --force half
require "the next attempt replaces it" move a half
says "at the same path" 0 "current $b/half/disk" field b half/disk0 'state + " " + .path'
lose_power b half
says "after a return that was cut off, the old copy is as it was" 0 old field a half/disk0 state
says "and the rest is pruned" 0 "*half/half.img.incoming-*Freed*" at a ferry prune disks --yes
lose_power b half
write "$(echo "$work"/half.img.incoming-*)" "has arrived"
mv "$a/half/description.next" "$a/half/description.json"
says "a copy that only lacks its name isn't pruned" 0 "Nothing to prune" at a ferry prune disks --yes --old
check "the next start" at a ferry start --force half
check "gives it that name" grep -q "has arrived" "$work/half.img"

# ---- bases ----
random "$work/image"
printf '\125\252' | dd of="$work/image" bs=1 seek=510 conv=notrunc status=none
ferry image import -q "$work/image" --name debian:12 >/dev/null
base=$(ferry image inspect debian:12 | jq -r .path)
at a run layer idle --disk "$work/layer.img,base=$base" >/dev/null
ends a layer
if [ "$(field a layer/disk0 base)" != null ]; then # a reflink copy needs none
    says "the base of a user's overlay can't be removed" 1 "*'layer' depends on*" at a ferry image rm debian:12
    says "nor pruned" 0 "Nothing to prune" at a ferry prune images --yes
    at a ferry rm layer
    says "also when only the file is left" 1 "*in use by disk '$work/layer.img'*" at a ferry image rm debian:12
fi
rm "$work/layer.img"
check "without the overlay, the image can go" at a ferry image rm debian:12

# ---- machines of the previous release ----
old=$("$root/scripts/previous-release" 2>"$work/output") || { skip "the previous release" "$(tail -n 1 "$work/output")"; finish; }
PATH=$old:$PATH new stopped
uuid=$(field a stopped/disk0 uuid)
says "its running machine is listed" 0 "current *-*-*-*-*" field a stopped/disk0 'state + " " + .uuid'
check "and gets a disk" at a ferry set stopped --disk "$work/added.img,size=1M"
ends a stopped
at a ferry start stopped >/dev/null
says "its disk keeps its UUID at the next start" 0 "$uuid" field a stopped/disk0 uuid
check "it migrates to the previous release" eval 'PATH=$old:$PATH take b && send a stopped'
await is_at a stopped ended
# That release keeps older descriptions as they are, until their machines start.
PATH=$old:$PATH new ancient
ends a ancient
jq '.disks[0] |= {path}' "$a/ancient/description.json" >"$work/edited" && cp "$work/edited" "$a/ancient/description.json"
rm -f "$a/ancient/disks.json"
at a ferry start ancient >/dev/null
says "a start gives a disk without a UUID one" 0 "*-*-*-*-*" field a ancient/disk0 uuid
truncate -s 1M "$work/small.base"
PATH=$old:$PATH at a run layered idle --disk "$work/layered.img,base=$work/small.base" >/dev/null
if [ "$(stat -c %s "$work/layered.img")" != 1048576 ]; then # with reflinks, the disk is no overlay
    says "its overlay can't outgrow the map" 1 "*smaller than 4 TiB*" at a ferry set layered --disk-size 5T
fi
# A process that says that it is older still.
mkdir "$work/older" && cp "$old/ferry" "$work/older"
LC_ALL=C sed 's/ferry 0\.4\.0/ferry 0.3.0/g' "$old/ferry-machine" >"$work/older/ferry-machine"
chmod +x "$work/older/ferry-machine"
PATH=$work/older:$PATH new outdated
says "a machine of an even older version is listed" 0 "*outdated*running*" at a ferry ps
says "but gets no snapshot" 1 "*unsupported*ferry 0.4.0*ferry restart*" at a ferry snapshot outdated one
says "and no disk" 1 "*unsupported*ferry 0.4.0*" at a ferry set outdated --disk "$work/brief.iso,ro"
check "it can be stopped" at a ferry stop outdated --timeout 1s
check "and starts with this version" at a ferry start outdated
ends a outdated
for name in seeded running; do
    PATH=$old:$PATH new $name --disk "$work/brief.iso,ro"
    at a "$old/ferry" snapshot $name early >/dev/null
done
ends a seeded
at a ferry start seeded >/dev/null
require "its snapshot migrates" move a seeded
check "and fits the copy of a read-only disk" at b ferry restore seeded early --yes
require "a running machine migrates" move a running
write "$b/running/disk" "on b"
require "and comes back" move b running
says "to the user's file" 0 "current $work/running.img" field a running/disk0 'state + " " + .path'
check "which has the latest data" grep -q "on b" "$work/running.img"
ends a running
check "a snapshot that has stayed finds its read-only disk" at a ferry restore running early --yes
PATH=$old:$PATH new edited
require "another running machine migrates" move a edited
write "$work/edited.img" edited
says "a file that was edited meanwhile isn't overwritten" 1 "*ferry disk outdate edited/disk0*" move b edited
at a ferry disk outdate edited/disk0 >/dev/null
require "until the user says so" move b edited
check "then it has the machine's data" cmp "$work/edited.img" "$b/edited/disk"

# ---- two data directories of one host ----
truncate -s 1M "$work/blank"
ferry image import -q "$work/blank" --name blank >/dev/null
require "a machine from an image" at a ferry run blank --name imaged --kernel "$GUEST" --append test=idle --memory 32M \
    --disk-size 1M --net none --detach --no-wait
take b
require "migrates without an option for disks" at a ferry migrate imaged "$place" --token secret --downtime 5s
check "it has its own copy of the seed" cmp "$a/imaged/seed.iso" "$b/imaged/disk15-ro"
check "so the old machine can be removed" at a ferry rm --yes imaged

# ---- another file in the place of a moved disk ----
new moved
require "a machine's disk is ferry's" move a moved
ends b moved
require "and moves among the user's files" at b ferry disk move moved/disk0 "$work/taken.img"
random "$work/foreign.img" && mv "$work/taken.img" "$work/aside.img" && cp "$work/foreign.img" "$work/taken.img"
says "ferry rm doesn't take another file for that disk" 1 "*taken.img' was replaced*" at b ferry rm moved --yes
check "which stays" cmp "$work/foreign.img" "$work/taken.img"
mv "$work/aside.img" "$work/taken.img"
check "the disk itself goes" at b ferry rm moved --yes
check "with its file" [ ! -e "$work/taken.img" ]

# ---- a first snapshot that is interrupted just after it's complete ----
require "a machine has its own disk" at a ferry run blank --name sudden --kernel "$GUEST" --append test=idle --memory 32M --net none --detach --no-wait
require "its snapshot dies" eval '! FERRY_FAILURE_POINT=snapshot-named:kill PATH=$DEFECTS:$PATH at a ferry snapshot sudden first'
at a ferry kill sudden >/dev/null
mv "$a/sudden/disk" "$work/aside" && cp "$work/aside" "$a/sudden/disk"
says "a restore still recognizes another file" 1 "*isn't the file originally attached*" at a ferry restore sudden first --yes --disks-only
finish
