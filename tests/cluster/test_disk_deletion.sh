#!/bin/sh
# test: check kvm namespaces
# A deletion keeps each file that another machine needs, by whatever path. Old copies go when their space is needed.
security=
. tests/lib/hosts.sh

export FERRY_DATA_DIR="$work/ferry1" FERRY_IMAGE_DIR="$work/images1" # as for the ferryd of h1
mkdir "$work/all" "$work/own1" "$work/own2" "$work/split1" "$work/split2"
for i in 1 2; do
    mount -t tmpfs -o size=24m pool "$work/own$i" || skip_all "the whole script" "no right to mount"
    facts "$i" --host-pool "all=$work/all" --host-pool "own=$work/own$i,local" --host-pool "split=$work/split$i"
done
at_exit "umount -l $work/own1 $work/own2"
require "two hosts form a cluster" hosts_start 2 1
create() { quiet on 1 vm create "$@" --kernel "$guest" --append test=idle --memory 32M; }
volume() { machine_field "$1" "description.disks[$2].path" | sed 's/.*://'; } # NAME INDEX
is_gone() { [ ! -e "$1" ]; }

# ---- who needs a file ----
require "a machine has five volumes" create old --host h1 --wait --disk all:1M --disk all:1M --disk all:1M --disk all:1M --disk all:1M
quiet on 1 kill old
written=$(volume old 0) linked=$(volume old 1) base=$(volume old 2) lent=$(volume old 3) unused=$(volume old 4)
create new --stopped --disk "all:$written"
check "it isn't deleted with a disk that another machine has got" refuses "shares a disk.*'new'" on 1 vm delete old
quiet on 1 vm delete new --wait
ln -s "all/$linked" "$work/link"
require "other machines name its volumes by other paths" create new --host h1 --stopped --disk "$work/all/$written"
check "a machine's disk can't become a base image" refuses "it's a machine's disk" create reader --disk "all:reader.ov,base=all:$base"
unclaimed "$work/all/$base" create reader --stopped --disk "$work/link,ro" --disk "$work/overlay,base=$work/all/$base"
require "and so does one of the host's own" quiet on 1 run "$guest" --name local -d --memory 32M --append test=idle --disk "$work/all/$lent,ro"
quiet on 1 kill local
check "it is deleted" eval 'on 1 vm delete old --wait >"$work/said" 2>&1'
check "with the volume that no other machine needs" is_gone "$work/all/$unused"
says "the command names the other volumes" 0 4 grep -c "^warning: old: disk all:.* was kept because" "$work/said"
check "and who needs them" grep -q "$linked was kept because 'reader' depends on it" "$work/said"
check "the others stay" ls "$work/all/$written" "$work/all/$linked" "$work/all/$base" "$work/all/$lent"
check "and the successor starts" quiet on 1 start new
create mold --host h1 --wait --disk all:mold.img,size=1M && quiet on 1 rm mold --force --yes --keep-disks
check "a deleted machine's disk can be a base image" await create cast --stopped --disk all:cast.ov,base=all:mold.img
check "disk rm knows the host's own machines, too" refuses "machine 'local' \(is using\|depends on\)" on 1 disk rm "all:$lent" --host h1

create gold --host h1 --wait --disk all:1M --disk all:1M && quiet on 1 kill gold
unused=$(volume gold 0) base=$(volume gold 1)
require "a machine has an overlay" unclaimed "$work/all/$base" create thin --host h2 --wait --disk "all:thin.ov,base=all:$base"
quiet on 1 kill thin && quiet on 1 set thin --remove disk0
check "a start doesn't write to the base of a detached overlay" refuses "backing file for 'thin.ov'" on 1 start gold
quiet on 1 rm gold --force --yes
check "rm deletes an unused volume" await is_gone "$work/all/$unused"
check "but keeps the base of a detached overlay" ls "$work/all/$base"
check "and so does disk rm" await refuses "backing file for 'thin.ov'" on 1 disk rm "all:$base" --host h1
quiet on 1 rm thin --yes

truncate -s 1M "$work/image" && printf '\125\252' | dd of="$work/image" bs=1 seek=510 conv=notrunc status=none
quiet "$ferry" image import "$work/image" --name plain --quiet
require "a machine of the host has a disk that ferry has made" quiet on 1 run plain --name maker -d --no-wait --net none \
    --kernel "$guest" --append test=idle --memory 32M --disk-size 1M
quiet on 1 kill maker
quiet on 1 vm set reader --disk "$(on 1 inspect maker | jq -r '.disks[0].path'),ro,format=raw"
check "ferry rm asks the cluster" refuses "in use by cluster machine 'reader'" on 1 rm maker --yes
quiet on 1 vm delete reader new --wait
check "and goes on when no machine needs the disk" quiet on 1 rm maker local --yes

touch "$work/foreign.epoch" "$work/foreign"
require "a machine names a file that it can't use" create stray --host h1 --disk "$work/foreign" --stopped
rm "$work/foreign"
quiet on 1 vm start stray --no-wait
await machine_is stray failed
has_no_trace() { ! on 1 vm ls --all | grep stray; }
check "its deletion leaves the files beside that one alone" eval 'quiet on 1 vm delete stray && await has_no_trace && test -e "$work/foreign.epoch"'

# ---- finding the files that a user names ----
truncate -s 1M "$work/own2/erp.img" "$work/own2/cd.iso" "$work/own1/both.img" "$work/own2/both.img" "$work/own1/first.img"
printf 'QFI\373\0\0\0\3' >"$work/own2/cow.img" && truncate -s 1M "$work/own2/cow.img"
try() { on 1 vm create "$@" --kernel "$guest" --append test=idle --memory 32M; }
check "a machine names a disk in another host's pool" create erp --disk own:erp.img,size=2M --wait
says "and runs there" 0 h2 machine_field erp host
says "disk ls includes that host" 0 "*erp/disk0*h2*" on 1 disk ls
check "a file that two hosts have needs --host" refuses "with --host" try x --disk own:both.img,ro
check "a missing file is rejected" refuses "file not found" try x --disk own:typo.img
check "even if a host other than the chosen one has it" refuses "not found on host 'h1'" try x --disk own:cd.iso,ro --host h1
check "a qcow2 image is recognized by its contents" refuses qcow2 try x --disk own:cow.img
check "unless it's declared raw" create cow --disk own:cow.img,format=raw --stopped
check "set creates no empty disk in place of another host's" refuses "is on host 'h1', but the machine is on 'h2'" on 1 set erp --disk own:first.img,size=1M
create heir --host h1 --wait && quiet on 1 kill erp heir && quiet on 1 set erp --remove disk0 && rm "$work/own2/erp.img.epoch"
check "another machine takes over a released disk" eval 'quiet on 1 set heir --host h2 --disk own:erp.img && quiet on 1 start heir'
says "on the host that has it" 0 h2 machine_field heir host
truncate -s 1M "$work/split2/db.img"
check "a pool that only claims to be shared needs --host" refuses "hosts see different files" try x --disk split:db.img,size=1M
require "a machine ran in that pool" create db --disk split:db.img --host h2 --wait
quiet on 1 kill db && quiet on 1 set db --any-host
check "a new file doesn't move it away from its disk" refuses "is on 'h2'" on 1 set db --disk own:first.img,ro
mkdir "$work/own2/web-1f2e3d4c" && truncate -s 1M "$work/own2/web-1f2e3d4c/disk"
touch "$work/own2/web-1f2e3d4c/machine-$(cat /proc/sys/kernel/random/uuid)"
create web --disk own:web-1f2e3d4c/disk,size=1M --wait
says "the disk of an earlier machine with the same name is found" 0 h2 machine_field web host
quiet on 1 vm delete web --wait
check "and outlasts the machine" eval 'await is_gone "$work/own2/web-1f2e3d4c/disk.epoch" && test -s "$work/own2/web-1f2e3d4c/disk"'
quiet on 1 vm delete erp heir cow db --wait

# ---- old copies ----
filled() { # NAME HOST SIZE
    create "$1" --host "h$2" --wait --disk "own:$3" && quiet on 1 vm set "$1" --any-host &&
        head -c "$3" /dev/urandom 1<>"$work/own$2/$(volume "$1" 0)"
}
migrate() { quiet on 1 vm migrate "$1" --to "$2" --wait; }
has_free() { on 1 cluster hosts --format json | jq -e "any(.name == \"$1\" and any(.pools[]; .name == \"own\" and .free > $2 * 1048576))"; }
require "a machine fills more than half of a pool" filled large 1 14M
check "it migrates" migrate large h2
check "its old copy stays" test -e "$work/own1/$(volume large 0)"
check "but counts as free space" await has_free h1 20
check "so the machine can return, although both copies don't fit" migrate large h1
await has_free h2 20
require "a small machine" filled small 2 2M
check "leaves the old copy alone" test -e "$work/own2/$(volume large 0)"
require "another large one" filled second 2 14M
check "has taken its space" is_gone "$work/own2/$(volume large 0)"

# ---- a pool that isn't mounted ----
in_host2() { nsenter --target "$(cat "$work/init2")" --mount "$@"; }
quiet on 1 kill small
require "an empty directory takes the place of a pool" in_host2 mount -t tmpfs -o size=1m empty "$work/own2"
echo secret >"$work/password"
check "a snapshot says that the storage is missing" refuses "cluster storage.*mounted" on 1 snapshot small first
check "and so does a backup" refuses "cluster storage.*mounted" on 1 backup small --to "$work/backups" --password-file "$work/password"
check "neither leaves anything in the mount point" test -z "$(in_host2 ls -A "$work/own2")"
check "rm refuses to leave the disk behind" refuses "cluster storage.*mounted.*--yes" on 1 rm small </dev/null
says "unless the user says --yes" 0 "warning: small: not deleting disks on unavailable storage*" on 1 rm small --yes
find "$work/own2" -mindepth 1 -delete
in_host2 umount "$work/own2"
tests/lib/restic_repository.py "$work/rescue" secret
check "a backup rescues a running machine whose pool was wiped" on 1 backup second --to "$work/rescue" --password-file "$work/password"

# ---- a pool that was renamed ----
quiet on 1 kill large
require "a machine has a disk outside the pools" create plain --host h1 --wait --disk "$work/plain.img,size=1M"
check "which is listed with its host" eval 'on 1 disk ls | grep -q "^plain/disk0  *h1 "'
sed -i 's/own=/fast=/' "$work/facts1"
ferryd_kill 1 && ferryd_start 1
check "a disk in a renamed pool isn't listed as detached" await eval 'on 1 disk ls | grep -q "unknown.* fast:large"'
check "and can't be deleted" refuses "machine 'large' \(is using\|depends on\)" on 1 disk rm "fast:$(volume large 0)" --host h1
finish
