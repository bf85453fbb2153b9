#!/bin/sh
# test: check kvm namespaces
# A cluster knows each disk by its identity and state. It starts no machine from another file, and deletes no file in doubt.
security=
failure_points=yes
. tests/lib/hosts.sh

mkdir "$work/all" "$work/own1" "$work/own2"
for i in 1 2; do
    facts "$i" --host-pool "all=$work/all" --host-pool "own=$work/own$i,local"
done
require "two hosts form a cluster" hosts_start 2 1

create() { # NAME OPTION...
    quiet on 1 vm create "$@" --wait --kernel "$guest" --append test=idle --memory 32M --host h1 && quiet on 1 vm set "$1" --any-host
}
stop() { quiet on 1 kill "$1" || quiet on 1 vm stop "$1" --wait; }
start() { quiet on 1 vm start "$@" --wait; }
migrate() { on 1 vm migrate "$1" --to "$2" --wait; }
why() { machine_field "$1" reason | grep -q "$2"; }
start_fails() { quiet on 1 start "$1" --no-wait && await why "$@" && quiet on 1 vm stop "$1" --wait; } # NAME REASON
copy_disk() { cp "$work/$1" "$work/$2" && cp "$work/$1.epoch" "$work/$2.epoch"; }
write() { printf %s "$2" 1<>"$work/$1"; }
has() { grep -q "$2" "$work/$1"; }

require "a machine has two disks in a shared pool" create web --disk all:a.img,size=1M --disk all:b.img,size=1M
stop web
copy_disk all/a.img older
start web && stop web
copy_disk all/a.img newer
copy_disk all/b.img all/a.img
check "it doesn't start with one in the place of the other" start_fails web "disk0 .* a different disk"
copy_disk older all/a.img
check "nor with an older copy, as a missing mount uncovers one" start_fails web "disk0 is an outdated copy"
check "unless an operator forces that" start web --force
stop web
copy_disk all/a.img forced
copy_disk newer all/a.img
check "then the other copy has diverged" start_fails web "disk0 has diverged"
copy_disk forced all/a.img
check "and the forced one is the disk" start web

stop web
write all/b.img "at the snapshot"
require "the machine has a snapshot" quiet on 1 snapshot web first
write all/b.img "after that moment"
check "which can't be left behind in another pool" refuses "snapshots.*'all:'.* ls web" \
    on 1 vm set web --remove disk0 --remove disk1 --disk own:1M
truncate -s 1M "$work/all/mine.img" && ln "$work/all/mine.img" "$work/mine"
create linked --disk all:mine.img && quiet on 1 snapshot linked first --disks-only
check "a restore doesn't part a user's shared file from its links" refuses "hard links" on 1 restore linked first --yes
says "a deletion says what it does" 0 "*will keep disk all:mine.img, last used on host 'h1'*will delete snapshot first*" on 1 vm delete linked --wait
require "the first disk is removed" quiet on 1 vm set web --remove disk0
check "and the snapshot is still restored on request" quiet on 1 restore web first --yes --force
check "with the other disk's contents" has all/b.img "at the snapshot"
require "it starts" quiet on 1 start web
says "the snapshot is verified" 0 "first: intact" on 2 snapshot verify web
check "a disk that is in use isn't exported" refuses "is writing to" on 2 disk export web/disk1 "$work/export"
check "its snapshot is, from another host" quiet on 2 disk export web/disk1 "$work/export" --snapshot first
check "with all contents" cmp "$work/export" "$work/all/b.img"
printf damage 1<>"$(echo "$work"/all/a.img.ferry-*/snapshots/first/1)"
check "a damaged snapshot is found" refuses "corrupt" on 2 snapshot verify web
check "and isn't restored" refuses "corrupt" on 2 restore web first --yes --force
check "so the machine still runs" machine_is web running

require "a machine has two local disks" create db --disk own:1M --disk own:archive.img,size=1M
chmod 640 "$work/own1/archive.img"
for name in kept removed; do quiet on 1 snapshot db $name --disks-only; done
check "it migrates" quiet migrate db h2
quiet on 1 snapshot rm db removed
check "and returns in the place of its old copies" quiet migrate db h1
says "which keep their mode" 0 640 stat -c %a "$work/own1/archive.img"
says "a snapshot that was removed meanwhile is gone" 0 kept ls "$work"/own1/db-*.ferry-*/snapshots
rm -r "$work"/own?/db-*.ferry-*
write own2/archive.img "an edit"
check "an old copy that was edited isn't replaced" refuses "changes.*anywhere else" migrate db h2
check "and stays" has own2/archive.img "an edit"
check "as does the old copy of the other disk" test -e "$work"/own2/db-????????
says "disk check reports the edited copy" 1 "db/disk1 on h2: *" on 1 disk check --cluster
rm "$work/own2/archive.img"

stop db
write own1/archive.img "ten years"
quiet on 1 vm set db --remove disk1
start db && quiet migrate db h2
require "on another host, a new disk gets the name of a detached one" quiet on 1 vm set db --disk own:archive.img,size=1M
check "the detached disk isn't replaced" refuses "is a different disk" migrate db h1
check "and keeps its data" has own1/archive.img "ten years"

states() { on 1 disk ls --cluster --format json | jq -r 'map(select(.local) | "\(.host):\(.state)") | sort | join(" ")'; }
says "disk ls has all copies" 0 "h1:detached h1:old h2:current h2:current" states
check "disk rm refuses a machine's disk" refuses "'db' is using" on 1 disk rm own:archive.img --host h2
check "and doesn't choose between files" refuses "matches 2 files" on 1 disk rm own:archive.img --cluster
stop db
says "prune keeps the old copy of a stopped machine" 0 "Nothing to prune" on 2 prune disks --yes --cluster
current=$(echo "$work"/own2/db-????????)
mv "$current" "$work/away"
check "also with --old, while the current disk is missing" refuses "could delete its last copy" on 2 prune disks --yes --cluster --old
mv "$work/away" "$current"
says "--old lists only that copy" 0 "own:db-???????? on h1" eval 'on 2 prune disks --cluster --old --dry-run --format json | jq -r ".[].name"'
says "and deletes it" 0 "*own:db-???????? on h1*Freed*" on 2 prune disks --yes --cluster --old
check "disk rm deletes the detached disk" quiet on 2 disk rm own:archive.img --host h1
says "and nothing is left of both" 0 "" ls -A -I .ferry-storage "$work/own1"
quiet on 1 vm create reader --stopped --kernel "$guest" --memory 32M --disk "own:$(basename "$work"/own2/db-????????),ro"
check "a machine isn't deleted with a disk that another one reads" refuses "shares a disk.*'reader'" on 1 vm delete db

require "a disk is detached after a migration" eval 'create roamer --disk own:1M --disk own:roamer.img,size=1M && migrate roamer h2 &&
    stop roamer && quiet on 1 set roamer --remove disk1 && quiet on 1 migrate roamer h1 --offline'
check "its stale copy can't be attached instead" refuses "only has a stale copy" on 1 set roamer --disk own:roamer.img
quiet on 1 vm delete roamer --wait

# ---- bases ----
truncate -s 1M "$work/all/base.img"
create golden --disk all:base.img && stop golden
require "a machine has an overlay" unclaimed "$work/all/base.img" create thin --disk all:thin.img,base=all:base.img
stop thin
check "the base's former writer doesn't start" refuses "would corrupt a disk used by machine 'thin'" on 1 vm start golden
check "and no other machine gets the base" refuses "would corrupt" on 1 vm set reader --disk all:base.img
check "even by its absolute path" refuses "would corrupt" on 1 vm set reader --disk "$work/all/base.img"
quiet on 1 vm delete thin --wait
check "until the overlay's machine is deleted" start golden
quiet on 1 vm delete golden --wait

# ---- a machine that ends during its migration ----
head -c 16M /dev/urandom >"$work/own1/slow.img"
require "a machine has a full disk" create slow --disk own:slow.img
is_switching() { [ "$(machine_field slow migration.stage)" = switching ]; }
interrupt_migration() { # COMMAND...
    on 1 vm migrate slow --to h2 --bandwidth 64K --wait --timeout 60s &
    await is_switching && "$@"
    wait $!
}
check "a stop cancels the migration" refuses "request to stop\|machine stopped" interrupt_migration quiet on 1 vm stop slow --wait
start slow
process=$(pgrep -of "ferry-machine $(machine_field slow uuid) .*$work/run1")
check "and a crash ends the wait" refuses "machine stopped" interrupt_migration kill -KILL "$process"
quiet on 1 vm delete slow --wait

# ---- a user's files ----
target=$work/own1/plain.img
truncate -s 1M "$work/own1/hard.img" "$target"
ln "$work/own1/hard.img" "$work/link"
require "a machine has files with links" create app --disk own:1M --disk own:hard.img --disk own:plain.img --disk own:1M
path_of() { on 1 vm show app --format json | jq -r ".description.disks[$1].path[4:]"; }
first=$(path_of 0) last=$(path_of 3)
require "and a snapshot" quiet on 1 snapshot app first --disks-only
mv "$target" "$work/elsewhere" && ln -s "$work/elsewhere" "$target"
check "which isn't restored in part" refuses "symbolic link" on 1 restore app first --yes
mv "$work/elsewhere" "$target"
check "the machine migrates" quiet migrate app h2
state_of() { on 1 disk inspect "$1" --host "$2" | jq -r '.[0].state'; }
has_state() { [ "$(state_of "$1" "$2")" = "$3" ]; }
is_unused() { on 1 disk inspect app/disk0 --host "$1" | jq -e '.[0].used_by == []' >/dev/null; }
check "the old copies of its snapshots are listed" await has_state app/snapshots h1 old
write own2/hard.img "news" && write own2/plain.img "news"
head -c 1M /dev/urandom 1<>"$work/own2/$last"
is_arriving() { quiet ls "$target".incoming-*; }
quiet on 1 vm migrate --no-wait app --to h1 --bandwidth 64K
check "a return begins" await is_arriving
quiet on 1 vm migrate app --cancel
check "and is cancelled" await not is_arriving
await is_unused h1 && await why app canceled
quiet on 1 vm migrate --no-wait app --to h1 --bandwidth 64K
await not why app canceled
has_arrived_in_part() { [ -s "$target.incoming-00000000" ]; }
require "another return begins" await has_arrived_in_part
uuid=$(machine_field app uuid)
ferryd_stop 1
# Stopped first, so that no process of the receiver cleans up after another one.
pkill -STOP -f "ferry-machine $uuid .*$work/run1"
pkill -KILL -f "ferry-machine $uuid .*$work/run1"
python3 -c 'import fcntl, signal, sys; file = open(sys.argv[1], "r+"); fcntl.lockf(file, fcntl.LOCK_EX); print(flush=True); signal.pause()' \
    "$target.incoming-00000000" >"$work/locked" &
holder=$!
await test -s "$work/locked"
ferryd_continue 1
check "the killed target's copy can't be deleted while a process has it" await grep -q "remove a stale disk copy" "$work/log1"
kill "$holder"
check "but is deleted afterwards" await not is_arriving
await is_unused h1
says "the old copy is still there" 0 old state_of app/disk2 h1
says "as is the file that was being overwritten" 0 incomplete state_of app/disk1 h1
touch -r "$target" "$work/time" && write own1/plain.img "an edit" && touch -r "$work/time" "$target"
# The source stops before it updates the machine's state, which must not be where the client finds the reason.
echo agent-after-aborted:stop >"$work/point2"
check "an edit that keeps the file's mtime is noticed" refuses "data that you still need" migrate app h1
await grep -q '^State:.T' "/proc/$(cat "$work/nsenter2")/status"
ferryd_continue 2
check "the machine's state has that reason, too" await why app "data that you still need"
check "the user gives the edit up" await quiet on 2 disk outdate app/disk2 --host h1
check "then the machine returns" quiet on 1 vm migrate app --to h1 --no-snapshots --wait
check "to the file with the hard link" has link news
check "and to the plain one" has own1/plain.img news
check "snapshots that have stayed behind are listed" await has_state app/snapshots h2 detached

# ---- what stays of a deleted machine ----
write "own2/$first" "an edit"
stop app
quiet on 1 vm set app --remove disk1 --remove disk3
check "a detached file with a hard link can be forgotten" await quiet on 1 disk rm own:hard.img --host h1
check "and stays" has own1/hard.img news
says "the machine is deleted" 0 "app: will delete disk own:$first*" on 1 vm delete app --wait
check "with its disk" await test ! -e "$work/own1/$first"
check "but not with the diverged copy" has "own2/$first" "an edit"
tap() { ip -n "$net-1" tuntap "$1" spare mode tap; }
tap add
check "another machine can have the detached disk" create heir --disk "own:$last" --net tap=spare
stop heir && quiet on 1 snapshot heir first && write "own1/$last" "later" && tap del
check "a restore needs the machine's tap" refuses "tap .*' not found" on 1 restore heir first --yes
check "and changes nothing without it" has "own1/$last" later

# ---- an old copy is a base image ----
require "a template leaves a copy behind" eval 'create golden --disk own:golden.img,size=1M && migrate golden h2'
require "on which an overlay is based" eval 'unclaimed "$work/own1/golden.img" create child --disk own:child.img,base=own:golden.img && stop child'
check "so the template can't return" refuses "backing file of 'child'" migrate golden h1
check "and the overlay still starts" start child
finish
