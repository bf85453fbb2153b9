#!/bin/sh
# test: quick kvm network
# A returning machine is recognized by its UUID, and reuses only the disks of its old copy.
. tests/lib/migration.sh
use_fake_ssh

move() { # FROM NAME TO [OPTION]...
    local from="$1"
    shift
    at "$from" ferry migrate "$@" --disks copy --downtime 10s
}
saved() { jq -r "$3" "$work/$1/.machines/$2/description.json"; } # HOST NAME FILTER
initrd() { cat "$(saved "$1" "$2" .initrd)"; }
lists_only() { [ "$(at "$1" ferry ps -a --format json | jq -r '.[].name')" = "$2" ]; } # HOST NAME

echo first >"$work/initrd"
scribble "$work/disk" 1 255
require "a machine starts" at a run web idle --initrd "$work/initrd" --disk "$work/disk,format=raw"
at a ferry snapshot web kept --disks-only >/dev/null
require "it migrates without its snapshot" move a web b --no-snapshots
echo second >"$work/newer"
end_machine b web
at b ferry set web --initrd "$work/newer" --cpus 2 >/dev/null
scribble "$(first_disk b web)" 1 255
require "it restarts with a new initrd" at b ferry start web

says "the plan finds the old copy under another name" 0 "*replace the old copy at $work/disk*" move b web a --name shop --dry-run
require "a return starts" move b web a --name shop --bandwidth 4K --detach --no-snapshots
at b ferry migrate web --cancel
check "after its cancellation, the new name is free" nothing_left a shop
says "the old copy has its name and configuration" 0 "web 1 $work/initrd" saved a web '"\(.name) \(.cpus) \(.initrd)"'
check "and no staged files" [ -z "$(find "$work/a/.machines" -name '*.next')" ]

says "the machine returns under another name" 0 "*web migrated to a as shop: *" move b web a --name shop
says "which the old host lists" 0 "*migrated to a as shop*" at b ferry ps -a
says "and mentions in its advice" 1 "*migrated to host 'a' under the name 'shop'*[Ss]tart it on that host*" at b ferry start web
destination() { at b ferry "$@" --format json | jq -r '.. | select(.new_name?) | "\(.other_host // .target)/\(.new_name)"' | sort -u; }
says "JSON has separate fields for the host and the name" 0 a/shop destination ps -a
says "in the migration's status too" 0 a/shop destination migrate web --status
says "and in the exit status" 0 "*a/shop*" destination wait web
says "the old disk names only the host" 0 '*"moved_to": "a"*' at b ferry disk inspect web/disk0
check "which replaces the old one" await lists_only a shop
check "it takes back its disk" cmp "$work/disk" "$work/b/.machines/web/disk"
says "and the snapshot that stayed behind" 0 kept snapshot_names a shop
says "it brings its initrd" 0 second initrd a shop
says "without overwriting the user's" 0 first cat "$work/initrd"
says "an unchanged kernel keeps its path" 0 "$(realpath "$GUEST")" saved a shop .kernel

end_machine a shop
at a ferry rename shop store >/dev/null
require "it returns offline after a rename" at a ferry migrate store b --offline --disks copy
check "and replaces its old copy" await lists_only b store
says "including ferry's copy of the initrd" 0 second initrd b store
at b ferry set store --cpus 1 >/dev/null
require "it starts there" at b ferry start store
receive a last --token secret
require "ferry receive renames it too" move b store "$place" --token secret
says "and saves its current configuration" 0 "1 $work/disk" saved a last '"\(.cpus) \(.disks[0].path)"'

at b ferry start --force store >/dev/null 2>&1
end_machine b store
says "--name doesn't bypass a copy that has run since" 1 "*'store'*may contain newer*" move a last b --name other
receive b other --token secret
says "nor does ferry receive" 1 "*'store'*may contain newer*" move a last "$place" --token secret

# ---- shared files that the machine stopped using while it was away ----
is_listed() { # HOST FILE STATE: and no machine uses it
    at "$1" ferry disk ls --format json |
        jq -e --arg path "$work/$2" --arg state "$3" '.[] | select(.path == $path) | .state == $state and .used_by == []' >/dev/null
}
require "a machine has two disks" at a run db idle --disk "$work/db.img,size=1M" --disk "$work/spare.img,size=1M"
end_machine a db
at a ferry snapshot db first >/dev/null # which makes the inventory record both files
require "the next host shares them" at a ferry migrate db b --offline --disks shared
require "and removes one" at b ferry set db --remove disk1
require "the machine returns" at b ferry migrate db a --offline --disks shared
check "so that file is detached" await is_listed a spare.img detached

require "it leaves again" at a ferry migrate db b --offline --disks shared
require "a third host copies its disk" at b ferry migrate db c --offline --disks copy
scribble "$work/db.img" 1 1
cp "$work/db.img" "$work/expected"
at c ferry start db >/dev/null
require "it returns from there" move c db a
check "the formerly shared file is an old copy" await is_listed a db.img old
says "which no machine uses by accident" 1 "*old copy*" at a run other idle --disk "$work/db.img"
require "the machine leaves once more" move a db c
require "its newer copy is deleted" at a ferry disk rm "$work/a/.machines/db/disk"
says "a return needs consent to overwrite the file" 1 "*ferry disk outdate*" move c db a
check "because someone else may have changed it" cmp "$work/db.img" "$work/expected"
at a ferry disk outdate "$work/db.img" >/dev/null
require "with that consent, it returns" move c db a
says "to its original file" 0 "$work/db.img" first_disk a db

# ---- a shared file that ferry created ----
mkdir "$work/nfs"
require "the disk is copied to shared storage" move a db d --new-disks "$work/nfs"
require "the next host shares it" at d ferry migrate db e --disks shared --downtime 10s
require "another one copies it" move e db f
require "the machine returns with that copy" move f db d
check "so the shared file's state is unknown" await is_listed d nfs/db-disk.img unknown
require "the machine leaves again" move d db f
require "its newer copy is deleted" at d ferry disk rm "$work/d/.machines/db/disk"
check "the shared file doesn't block the next return" move f db d
check "and is kept" [ -s "$work/nfs/db-disk.img" ]

# ---- a return that fails at its last step ----
failing() (export PATH="$DEFECTS:$PATH" FERRY_FAILURE_POINT=target-starts-guest:cut && "$@")
require "a machine has a disk" at a run mail idle --disk "$work/mail.img,size=1M"
require "it leaves under a new name" move a mail b --name post
says "its guest fails to start on its return" 1 "*injected failure*" failing move b post a --name mail
require "the target's process exits" await is_at a mail ended
says "the old host still knows where it is" 0 "*migrated to b as post*" at a ferry ps -a

# ---- a target that can't list its machines ----
require "a machine has no disks" at a run twin idle
require "it migrates" move a twin g
require "its old copy is forced to start" at a ferry start --force twin
receive g second
chmod g+w "$work/g/.machines"
says "the target doesn't assume that it has no copy" 1 "*data directory*" move a twin "$place"
chmod g-w "$work/g/.machines"
finish
