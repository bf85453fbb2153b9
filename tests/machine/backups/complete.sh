#!/bin/sh
# test: check kvm
# A backup that is called complete can be restored, and names all that it lacks.
. tests/lib/backup.sh
back_up() { ferry backup "$@" --to "$repository"; }
rot() { chmod u+w "$1" && printf rotten | dd of="$1" bs=1 seek=300000 conv=notrunc status=none; }
newest_pack() { find "$repository/data" -type f -size +400k -printf '%T@ %p\n' | sort -n | sed -n '$s/.* //p'; }

# ---- other programs ----
truncate -s 64M "$work/disk" # four times what the spot checks of one backup read
require "a machine runs" run web idle --disk "$work/disk"
require "it is backed up" back_up web
ferry pause web && ferry resume web
says "a pause keeps the map of changes" 0 "*: 0 B read*rechecked* 4 backups" back_up web
ferry pause web && scribble "$work/disk" 1 && ferry resume web
says "a write during a pause doesn't" 0 "*modified while the machine was paused*" back_up web
ferry pause web && scribble "$work/disk" 1
says "also if the pause goes on" 0 "*modified while the machine was paused*" back_up web
scribble "$work/disk" 1 && ferry kill web && ferry start web
says "or if the machine ends in it" 0 "*modified while the machine was paused*" back_up web
for block in 4 5 6 7; do scribble "$work/disk" $((block * 512 * 3)) && back_up web >/dev/null 2>&1; done
for _ in 1 2 3; do back_up web >/dev/null 2>&1; done
check "the spot checks find each other write within their cycle" restic_has "$work/disk"
ferry kill web

# ---- damage ----
for block in 20 22; do
    dd if=/dev/urandom of="$work/disk" bs=512K seek=$block count=2 conv=notrunc status=none
    back_up web >/dev/null 2>&1
    newest_pack >>"$work/packs"
done
while read -r pack; do rot "$pack"; done <"$work/packs"
says "verify finds damage" 1 "*is corrupt*" ferry backup verify web
says "ferry ps shows it" 0 "*web*damaged*" ferry ps -a
says "the older backups stay" 1 "*latest*is corrupt*" ferry backup prune web --keep 1
says "the next backup stores the lost blocks" 0 "*blocks*are missing*completed*" back_up web
check "of both damaged files" restic_has "$work/disk"
check "which heals the older backups, too" restic check --read-data
check "and ferry ps" json_is 'all(.backup_damaged | not)' ferry ps -a

for file in "$repository"/index/*; do chmod u+w "$file" && printf rotten | dd of="$file" bs=1 seek=50 conv=notrunc status=none; done
says "without the index, the error names the repair" 1 "*is missing*restic rebuild-index*" ferry backup verify web
check "prune repairs it, and calls no backup damaged" ferry backup prune
check "since none is" restic_has "$work/disk"

# ---- files that are missing or left out ----
cp "$GUEST" "$work/kernel"
random_disk "$work/cd" && cp "$work/cd" "$work/cd.kept" && random_disk "$work/scratch" && random_disk "$work/system"
require "a machine has three disks" ferry run "$work/kernel" --name cd --detach --append test=idle --memory 32M \
    --disk "$work/system,format=raw" --disk "$work/cd,ro,format=raw" --disk "$work/scratch,format=raw,backup=off"
rm "$work/cd" && mv "$work/kernel" "$work/moved"
check "backup=off leaves a disk out" json_is '.omitted | any(.what == "disk2" and (.reason | endswith("backup=off")))' back_up cd
if [ "$(id -u)" = 0 ] || [ "$(cat /proc/sys/kernel/yama/ptrace_scope 2>/dev/null || echo 0)" = 0 ]; then
    check "a deleted disk comes from the machine's process" eval 'restic dump latest /disk1/disk1.raw | cmp - "$work/cd.kept"'
    check "and so does its kernel" eval 'restic dump latest /kernel | cmp - "$GUEST"'
fi
ferry kill cd
says "a stopped machine's backup names the missing files" 0 "*completed without kernel, disk1, disk2*" back_up cd
says "it is intact" 0 "*is intact" ferry backup verify cd
says "and so does its restore" 0 "*without kernel*without disk1*without disk2*restored*ferry start rest*" ferry backup restore cd --name rest
check "which has the other disk" cmp "$work/system" "$machines/rest/disk"

# ---- two machines with one UUID ----
require "a machine has a backup" eval 'run first idle && back_up first'
ferry inspect first | jq '.name = "edited"' >"$work/edited.json"
require "its description is copied" ferry run --detach --config "$work/edited.json"
check "the copy has backups of its own" back_up edited --keep 1
ferry snapshot first --file "$work/first.state" >/dev/null
require "its memory is restored beside it" ferry restore --file "$work/first.state" --name twin --detach
says "that twin can't displace its backups" 1 "*'twin': it has the same UUID as 'first'*" back_up twin --keep 1
check "which are still there" json_is 'map(select(.machine == "first")) | length == 1' ferry backup ls
uuid_of() { ferry inspect "$1" | jq -r .uuid; }
uuid=$(uuid_of first)
elsewhere() { ferry "$@" --runtime-dir "$work/elsewhere"; }
at_exit 'elsewhere kill first >/dev/null 2>&1'
place=$(elsewhere receive --listen tcp://127.0.0.1:0 --token secret --detach | sed -n 's/^listening at //p')
require "the original migrates" ferry migrate first "$place" --token secret
require "the twin is removed, and then what the original has left" ferry rm --force --yes twin first
says "that doesn't prove that the original is gone" 0 "*may still be running elsewhere*" ferry backup restore first
check "so the restored machine has another UUID" test "$(uuid_of first)" != "$uuid"
finish
