#!/bin/sh
# test: quick kvm
# Snapshots migrate with their machine, and restore on the target.
. tests/lib/migration.sh
use_fake_ssh

move() { # FROM NAME [OPTION]...
    from=$1 name=$2
    shift 2
    [ "${1:-}" = --offline ] || set -- --downtime 2s "$@"
    at "$from" ferry migrate "$name" "$(other "$from")" --disks copy --format json "$@" >"$work/status"
}
take() { # HOST SNAPSHOT FIRST COUNT: changes these blocks first, and makes a hole behind them
    disk=$(first_disk "$1" web)
    scribble "$disk" "$3" "$4" && fallocate -p -o $((($3 + $4) * 4096)) -l 8K "$disk" &&
        cp "$disk" "$work/$2.expected" && at "$1" ferry snapshot web "$2"
}
restores() { # HOST SNAPSHOT...
    host=$1
    shift
    for snapshot; do
        at "$host" ferry restore web "$snapshot" --yes && cmp "$(first_disk "$host" web)" "$work/$snapshot.expected" || return
    done
}
tree() { at "$1" ferry snapshot ls web --format json | jq -r 'map("\(.name)<\(.parent) \(.created_ns) \(.present)") | join(",")'; }

# ---- a stopped machine ----
truncate -s $((5 * 1024 * 1024 + 512)) "$work/disk"
printf end | dd of="$work/disk" bs=1M seek=5 conv=notrunc status=none
at a run web idle --disk "$work/disk,format=raw" >/dev/null
end_machine a web
grow_tree() { take a root 1 300 && take a left 250 20 && restores a root && take a right 900 3; }
require "a machine has a tree of snapshots" grow_tree
before=$(tree a)
require "it migrates offline" move a web --offline
says "the target has the same tree" 0 "$before" tree b
check "with all contents" restores b root right left
check "and no path of the source" not grep -r "$work/disk" "$work/b/.machines/web/snapshots"

check "it gets another snapshot there" take b away 5 2
require "and comes back" move b web --offline
check "only the new one is sent" jq -e '.snapshot_bytes > 8192 and .snapshot_bytes < 30000' "$work/status"
check "all can be restored" restores a root right left away

mv "$work/left.expected" "$work/left-old.expected"
mv "$work/right.expected" "$work/right-old.expected"
at a ferry snapshot rm web left right --wait >/dev/null
truncate -s 7M "$(first_disk a web)"
check "two are removed, the disk grows, and a name is used again" take a left 1500 2
at a ferry start web >/dev/null
receive b --new-disks "$work"
require "it migrates to the host that still has them, without a login" at a ferry migrate web "$place" --disks copy --downtime 2s
end_machine b web
says "that host deletes nothing" 0 "root left-old right-old away left" snapshot_names b web
check "and each snapshot has its contents" restores b left-old right-old away left
require "it comes back" move b web --offline
says "without the removed ones" 0 "root away left" snapshot_names a web
at a ferry snapshot rm web root --wait >/dev/null
at b ferry snapshot rm web away --wait >/dev/null
require "with a login, it migrates after another removal" move a web --offline
says "which the target repeats" 0 "left-old right-old away left" snapshot_names b web
check "the others have their contents" restores b left-old away left
require "and it comes back" move b web --offline

check "one more snapshot" take a damaged 40 2
scribble "$(find "$work/a/.machines/web/snapshots/damaged" -name 0 -o -name 0.layer)" 40 1
says "a damaged snapshot isn't passed on" 1 "*ferry snapshot rm web damaged*--no-snapshots*" move a web --offline
says "snapshots can stay behind" 0 "*snapshots remain on this host*" move a web --offline --no-snapshots
says "and the source still has them" 0 "away left damaged" snapshot_names a web

# ---- a read-only disk whose copy is replaced after the snapshot ----
scribble "$work/seed" 1 3
at a run seeded idle --disk "$work/system,size=1M" --disk "$work/seed,ro,format=raw" >/dev/null
seed() { at b ferry inspect seeded | jq -r '.disks[1].path'; }
round_trip() { move b seeded && move a seeded; }
require "a machine with a read-only disk arrives" move a seeded
require "and gets a snapshot" at b ferry snapshot seeded first
first_seed=$(seed)
exec 7<"$first_seed"
require "it leaves and comes back" round_trip
says "the earlier copy of that disk is gone" 0 0 stat -L -c %h /dev/fd/7
check "the snapshot is restored with the new one" at b ferry restore seeded first --yes
require "it leaves again" move b seeded
chmod u+r "$first_seed" # a copy in doubt stays
require "and comes back" move a seeded
check "with that disk at another path" [ "$(seed)" != "$first_seed" ]
rm "$first_seed"
check "where the restore finds it" at b ferry restore seeded first --yes
end_machine b seeded
check "and so does the next start" at b ferry start seeded
check "with its contents" cmp "$(seed)" "$work/seed"
end_machine b seeded

# ---- a guest that compares its disk with its memory. The target lacks the disk's base ----
rounds() { grep -c 'blk loop requests=' "$work/$1/live/console.log"; }
has_more_rounds() { [ "$(rounds "$1")" -gt "$2" ]; }
works() { await has_more_rounds "$1" "$(rounds "$1")" && ! grep 'result=fail\|error' "$work/$1/live/console.log"; }
scribble "$work/base" 1 511
at a run live "blk mode=loop size=256K seconds=0" --disk "$work/overlay,base=$work/base,iops=2000" >/dev/null
works a
check "a running machine has a snapshot" at a ferry snapshot live first

receive b --new-disks "$work,size=3M"
says "snapshots count for the receiver's limit" 1 "*snapshot*exceeded*--new-disks limit*" at a ferry migrate live "$place"
check "and a failed migration leaves nothing" await [ ! -e "$work/b/.machines/live" ]
is_copying() { at a ferry migrate live --status | grep "copying snapshots"; }
at a ferry migrate live b --bandwidth 64K --detach 2>/dev/null
check "the status shows the copy" await is_copying
check "it can be cancelled" at a ferry migrate live --cancel
check "which leaves nothing either" await [ ! -e "$work/b/.machines/live" ]
await phase_is a live failed
check "not in the runtime directory, either" nothing_left b live

require "it migrates" move a live
check "the snapshot is restored there" at b ferry restore live first --yes
check "the guest continues" works b
check "with the data of the base" cmp -i 1M "$(first_disk b live)" "$work/base"
check "it gets a second one" at b ferry snapshot live second
require "and comes back" move b live
for snapshot in second first; do
    check "'$snapshot' is restored" at a ferry restore live $snapshot --yes
    check "and the guest continues from '$snapshot'" works a
done
finish
