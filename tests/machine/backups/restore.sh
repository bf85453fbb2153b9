#!/bin/sh
# test: quick kvm network
# Machines and disks from backups, and who gets the original's identity.
. tests/lib/backup.sh
elsewhere() { ferry "$@" --runtime-dir "$work/elsewhere"; }
identity() { jq -r '.uuid, .nets[0].mac' "$1/description.json" && cat "$1/ssh_host_key.pub" && cksum <"$1/seed.iso"; }
is_original() { identity "$1" | cmp - "$work/identity"; }
is_copy() { identity "$1" >"$work/other" && not grep -Fxf "$work/identity" "$work/other"; }

{ head -c 510 /dev/zero && printf '\125\252' && head -c 1048064 /dev/urandom; } >"$work/image.raw"
random_disk "$work/data.raw"
require "an image is imported" ferry image import -q "$work/image.raw" --name small
echo '#!/bin/own-script' >"$work/user-data"
require "a machine with a seed runs" run web idle small --no-wait --disk-size 1M --disk "$work/data.raw" --restart on-failure \
    --user-data "$work/user-data"
identity "$machines/web" >"$work/identity"
require "it is backed up" ferry backup web --to "$repository"

says "a restore replaces no machine" 1 "*'web' already exists*" ferry backup restore web
says "a machine of this host isn't dead" 1 "*original*still exists on this host*" ferry backup restore web --name two --declare-dead
says "a copy starts, and names the settings that it lacks" 0 "*as a copy*ferry set two --restart on-failure*'two' is running" \
    ferry backup restore web --name two --start
check "it has nothing of the original's identity" is_copy "$machines/two"
check "but has its user data" grep -q own-script "$machines/two/seed.iso"
check "its first disk needs no image" cmp "$work/image.raw" "$machines/two/disk"
check "it has the second disk" cmp "$work/data.raw" "$machines/two/disk1"
check "the inventory has them as new disks" json_is 'all(.state == "current") and (map(.uuid // empty) | length == (unique | length))' ferry disk ls

says "a trial boots" 0 "*is intact and bootable" ferry backup verify web --boot --expect "idle cpus=1"
says "a guest without a login prompt fails it" 1 "*timed out*login:*" ferry backup verify web --boot --timeout 1ms
ferry backup verify web --boot 2>"$work/trial" &
await sh -c 'ferry ps | grep ^verify-'
check "a trial has no network" jq -e '.nets | all(.kind == "none")' "$machines"/verify-*/description.json
check "and is temporary, so that no schedule backs it up" await jq -e .temporary "$machines"/verify-*/description.json
kill $! && wait $! 2>/dev/null
check "no trial remains, even after a signal" json_is 'map(.name) | sort == ["two", "web"]' ferry ps -a

says "a running machine gets no disk" 1 "*ferry stop web*" ferry backup restore web --disk disk1
ferry kill web >/dev/null
scribble "$work/data.raw" 7
cp "$work/data.raw" "$work/changed"
says "a disk that the backup lacks" 1 "*doesn't contain disk7*" ferry backup restore web --disk disk7
check "a stopped machine gets one disk back" ferry backup restore web --disk disk1 --start
check "at the path of the user's file" jq -e ".disks[1].path == \"$work/data.raw\"" "$machines/web/description.json"
check "with the backup's data" cmp "$machines/two/disk1" "$work/data.raw"
check "the former contents stay" cmp "$work/changed" "$machines/web/disk1.2"
says "as a detached disk" 0 "*web/disk1.2*detached*" ferry disk ls
check "the next backup reads the new disk" json_is '.disks[1].why_everything != null' ferry backup web --to "$repository"

run pair idle --disk "$work/left,size=1M" --disk "$work/right,size=1M" >/dev/null
ferry backup pair --to "$repository" >/dev/null && ferry kill pair >/dev/null
ferry set pair --remove disk0 >/dev/null && ferry set pair --disk "$work/new,size=2M" >/dev/null && ferry set pair --disk "$work/left" >/dev/null
echo later | dd of="$work/left" conv=notrunc status=none
says "a disk is found by its UUID" 0 "*disk0*is now disk2*" ferry backup restore pair --disk disk0
check "and restored" cmp "$work/left" "$work/right"
ferry set pair --remove disk2 >/dev/null
says "another file with the disk's ID" 0 "*not overwriting*/new'*" ferry backup restore pair --disk disk0
says "isn't overwritten" 0 2097152 stat -c %s "$work/new"
ferry rm --yes pair >/dev/null 2>&1
ferry backup restore pair --from "$repository" >/dev/null 2>&1
says "the restored copy of a user's file isn't deleted unasked" 1 "*most recent copy*--yes*" ferry rm pair
ferry rm --yes pair >/dev/null 2>&1

says "another host makes a copy" 0 "*may still be running elsewhere*" elsewhere backup restore web --from "$repository"
check "also under the same name" is_copy "$work/elsewhere/.machines/web"
says "which gets no disk by its name alone" 1 "*different machine*" elsewhere backup restore web --from "$repository" --disk disk0
check "unless the original is declared dead" elsewhere backup restore web --from "$repository" --declare-dead --name heir
check "then it is the original" is_original "$work/elsewhere/.machines/heir"

ferry kill web >/dev/null
ferry rm --yes web >/dev/null 2>&1
check "a removed machine is restored" ferry backup restore web
check "as the original" is_original "$machines/web"
check "but only once" json_is .copy ferry backup restore web --name three
printf 'migrated \n' >"$machines/web/migration"
says "a machine that has left isn't backed up" 1 "*migrat*" ferry backup web --to "$repository"
ferry rm --yes web >/dev/null 2>&1
check "and its removal here proves nothing" json_is .copy ferry backup restore web

require "a machine with an overlay runs" run thin idle --disk "$work/thin,base=$work/image.raw"
mv "$work/thin.map" "$work/renamed" && cp "$work/renamed" "$work/thin.map"
says "a replaced map would hide its writes" 1 "*.map' was replaced*" ferry backup thin --to "$repository"

unsaved=$(ferry run "$GUEST" --detach --append test=idle --memory 32M --disk "$work/changed")
check "a machine without a saved description is backed up" ferry backup "$unsaved" --to "$repository"
check "with its disk" restic_has "$work/changed"
says "but gets no schedule" 1 "*--name*" ferry backup schedule "$unsaved" --no-timer --to "$repository"

mkdir "$work/small" && mount -t tmpfs -o size=1600K,mode=700 none "$work/small"
at_exit 'umount "$work/small"'
says "a restore to a full disk fails" 1 "*No space left*" ferry backup restore web --from "$repository" --runtime-dir "$work/small"
check "and leaves nothing" [ ! -e "$work/small/.machines/web" ]
tests/lib/restic_repository.py "$work/small/repository" "$RESTIC_PASSWORD"
says "so does a backup" 1 "*storage is full*" ferry backup two --to "$work/small/repository"
check "which leaves only the key and the configuration" [ "$(find "$work/small/repository" -type f | wc -l)" = 2 ]
mount --bind -o ro "$repository" "$repository"
at_exit 'umount "$repository"'
says "a name doesn't stand for another machine" 1 "*different machine*$(head -n 1 "$work/identity")*" ferry backup verify web
check "a read-only repository can be read" ferry backup verify "$(head -n 1 "$work/identity")"
finish
