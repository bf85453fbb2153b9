#!/bin/sh
# test: check kvm namespaces leases
# Backups of a cluster's machines: passwords, schedules, restores, and the loss of a host with local disks.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_copies.sh
. tests/lib/lvm.sh
echo "a very secret password" >"$work/password"
echo --metrics 10.77.0.1:7002 >>"$work/facts1"
mkdir "$work/tiny"
mount -t tmpfs -o size=256K tmpfs "$work/tiny" || skip_all "the whole script" "no permission to mount"
at_exit 'umount --lazy "$work/tiny"'
echo "--host-pool tiny=$work/tiny,local --host-pool fast=lvm:$group,local" >>"$work/facts1"
lease_seconds=8 lease_times="--lease 8s --deadline 7s --stop 500ms --renew 400ms" # with 2 s, migrations fail on a busy computer
require "two hosts form a cluster" hosts_start 2 1
nas=$work/nas
tests/lib/restic_repository.py "$nas" "$(cat "$work/password")"

scribble() { head -c 100K /dev/urandom 1<>"$(disk_of "$1")"; }
mac_of() { machine_field "$1" 'description.nets[0].mac'; }
metrics() { hub curl -s http://10.77.0.1:7002/metrics; }
nothing_is_due() { [ "$(on 1 backup schedule ls --format json | jq '[.[].due] | add')" = 0 ]; }
has_backups() { [ "$(on 1 backup ls "$1" --format json | jq length)" = "$2" ]; }
make_old() { # NAME: its backups seem to be two days old
    key=ferry/backups/$(machine_field "$1" uuid)
    quiet host_store put "$key" "$(host_store get "$key" | tail -n 1 | jq -c '.histories[].good_ms -= 172800000')"
}

require "a machine has two local disks" create db idle --disk near:2M --disk near:1M --host h2 --net user,mac=52:54:00:00:00:07
uuid=$(machine_field db uuid)
quiet on 1 vm set db --any-host
scribble db
cp "$(disk_of db)" "$work/saved"
quiet on 1 vm set db --memory 48M
says "another host backs it up" 0 "*db: backup * completed*" on 1 backup db --to "$nas" --password-file "$work/password"
says "ferry ps shows the age" 0 "*BACKUP*db *s ago*" on 2 ps
says "each host can verify it" 0 "*is intact*" on 2 backup verify db

# ---- disks that a machine hasn't used yet ----
cp "$work/raw" "$work/near2/import.img"
import() { quiet on 1 vm create "$1" --stopped --kernel "$guest" --append test=idle --memory 32M --disk "$2"; }
require "a disk is imported" import new near:import.img,size="$(stat -c %s "$work/raw")"
check "another host doesn't replace it with an empty one" refuses "not found on host 'h1'" on 1 set new --host h1
check "another machine can't write to it" refuses "would corrupt a disk used by machine 'new'" on 1 vm create dup --kernel "$guest" --disk near:import.img
import late near:late.img,size=1M && truncate -s 1M "$work/near1/late.img" "$work/near2/late.img"
check "a first start looks for disks that were copied later" refuses "found on both" on 1 start late
quiet on 1 vm delete late --wait && rm "$work"/near?/late.img
quiet on 1 backup schedule new --every day --at "$(date -d +12hours +%R)" --to "$nas"
check "a schedule backs it up" eval 'await nothing_is_due && await has_backups new 1'
check "it can be snapshotted" on 1 snapshot new pristine
check "and cloned" eval 'on 1 clone new --name twin && cmp "$work/raw" "$(disk_of twin)"'
echo changed 1<>"$work/near2/import.img"
check "the snapshot is restored" on 1 restore new pristine --yes --disks-only
check "the disk is exported" eval 'on 1 disk export new/disk0 "$work/out.raw" && cmp "$work/raw" "$work/out.raw"'
check "it migrates" eval 'on 1 migrate new h1 --offline && cmp "$work/raw" "$work/near1/import.img"'
check "with its snapshot" await on 1 restore new pristine --yes --disks-only
quiet on 1 set new --disk near:1M
says "a backup omits a disk that isn't created yet" 0 "*skipped disk1*" on 1 backup new --to "$nas"
cp "$work/raw" "$work/pool/import.img"
quiet on 1 set new --disk near:overlay.img,base=data:import.img
says "or such an overlay" 0 "*skipped disk2*" on 1 backup new --to "$nas"
quiet on 1 set new --remove disk2
truncate -s 1M "$work/pool/lost.img" && import lost data:lost.img,size=1M && rm "$work/pool/lost.img"
says "but not an imported disk that disappeared" 1 "*No such file*" on 1 backup lost --to "$nas"
check "a shared import has a snapshot" eval 'import brief data:import.img && on 2 snapshot brief first'
quiet on 1 backup schedule rm new --to "$nas"
quiet on 1 vm delete new twin brief lost --wait
check "and only the user's file outlasts it" await eval 'test "$(ls "$work/pool")" = import.img'
rm -f "$work"/*/import.img "$work/near2/import.img.epoch"

# ---- the password ----
check "only root reads a member's copy" test "$(stat -c %a "$work"/data2/backup-secrets/*)" = 600
invariant "the store, the audit and the logs lack it" not grep -rlaF --exclude-dir=backup-secrets -f "$work/password" "$work"/data? "$work"/log?
quiet on 1 cluster client-certificate olga --out "$work/olga"
says "an operator doesn't get it" 1 "*only cluster hosts*" as olga cluster api backup.secrets "location=$nas"
says "nor chooses a directory" 1 "*repository*is not registered*" as olga backup db --to "$work/elsewhere"
says "but lists the backups" 0 "*db*$nas*" as olga backup ls db

# ---- a schedule ----
check "the machine migrates" quiet on 1 vm migrate db --wait
check "an operator adds a schedule" quiet as olga backup schedule --all --every day --at "$(date -d +12hours +%R)" --keep 1 --to "$nas"
check "which includes the cluster's records" eval 'await nothing_is_due && await has_backups cluster-records 1'
check "in the form for ferry cluster restore" eval 'quiet on 2 backup restore cluster-records -o "$work/records" &&
    test "$(head -c 8 "$work/records")" = FERRYBAK && grep -aq "$uuid" "$work/records"'
spy=$(on 1 backup ls cluster-records --format json | jq -c --arg nas "$nas" --arg guest "$guest" '.[0] |
    {memory: 33554432, cpus: 1, kernel: $guest, disks: [{path: "data:spy-12345678/disk"}], image: {copy: {
        id, machine, location: $nas, directory: "data:spy-12345678", files: [{name: "disk", file: "cluster.backup"}]}}}')
quiet on 1 cluster api vm.create name=spy "description=$spy"
check "which no description gets as a disk" await eval 'machine_field spy reason | grep "cluster records can.t be restored"'
quiet on 1 vm delete spy --wait
first=$(status db id)
make_old db
check "a backup that is due is made" eval 'await nothing_is_due && test "$(status db id)" != "$first"'
check "on the machine's new host, from its changes" test "$(status db 'ended[0].summary.incremental')" = true
check "and the old one is removed" await has_backups db 1
check "the metrics are valid" eval 'metrics | tests/cluster/metrics_check.py'
says "and have the age" 0 "*ferry_backup_age_seconds{machine=\"db\"} *ferry_backup_due{machine=\"db\",repository=\"$nas\"} 0*" metrics
says "a repository with a schedule stays" 1 "*Remove the schedule first*" on 1 backup repository rm "$nas"
check "the schedule is removed" quiet on 2 backup schedule rm --all --to "$nas"

# ---- never twice ----
says "a restore doesn't replace a living machine" 1 "*machine 'db' already exists*" on 1 backup restore db
says "nor can it be declared dead" 1 "*still exists*Delete it first*" on 1 backup restore db --name twin --declare-dead
says "a pool must have enough space" 1 "*'tiny' with enough space*" on 1 backup restore db --name twin --pool tiny
says "under another name, it is a copy" 0 "*restored as a copy*" as olga backup restore db --name twin --pool data
invariant "with its own UUID and address" test "$(machine_field twin uuid)" != "$uuid" -a "$(mac_of twin)" != "$(mac_of db)"
check "and the backup's data" cmp "$work/saved" "$(disk_of twin)"
check "and the memory that was pending" test "$(machine_field twin memory)" = 50331648
quiet on 1 vm kill twin db
check "a stopped machine is backed up, too" quiet on 2 backup db --to "$nas"
quiet on 1 vm delete twin db --wait
check "a restored machine is deleted with all its files" await pools_are_empty
quiet on 1 cluster drain h1
check "a deleted machine is restored" quiet on 1 vm backup restore db
check "with its UUID and address" test "$(machine_field db uuid) $(mac_of db)" = "$uuid 52:54:00:00:00:07"
quiet on 1 cluster undrain h1

order='{"boot": ["disk2", "disk0", "disk1"]}'
require "a backup leaves a boot disk out" eval 'create some idle --disk data:1M,backup=off --disk data:1M --disk near:1M &&
    quiet on 1 vm kill some && quiet on 1 cluster api vm.set name=some "revision=$(machine_field some revision)" "next=$order" &&
    quiet on 1 backup some --to "$nas" && quiet on 1 vm backup restore some --name rest'
says "the other disks keep their order" 0 '*"disk2",*"disk1"*' machine_field rest description.boot
says "and return to their own pools" 0 "data:rest-*near:rest-*" machine_field rest 'description.disks[].path'
check "from which they can migrate" quiet on 1 vm migrate rest --wait
quiet on 1 vm delete some rest --wait
check "both directories are deleted with the machine" await eval '[ -z "$(find "$work" -name "rest-*")" ]'

# ---- LVM ----
if lvm_works; then
    volume_of() { disk_of "$@" | sed "s,^fast:,/dev/$group/,"; }
    has_no_volumes() { [ -z "$(find "/dev/$group" "$work/pool" -name "$1-*")" ]; }
    require "a machine has two volumes" eval 'create lv idle --disk fast:4M --disk fast:4M && quiet on 1 vm kill lv'
    dd if="$work/raw" of="$(volume_of lv 1)" bs=1M seek=1 conv=fsync status=none
    quiet on 1 backup lv --to "$nas"
    pack=$(ls -S "$nas"/data/*/* | head -n 1) # the one with the random data
    cp "$pack" "$work/pack"
    dd if=/dev/zero of="$pack" bs=1K seek=300 count=1 conv=notrunc status=none
    check "a damaged backup isn't restored" refuses "disk1" on 1 vm backup restore lv --name lv2
    check "and leaves no incomplete volume" await test ! -e "$(volume_of lv2 1)"
    quiet on 1 vm delete lv2 --wait
    cp "$work/pack" "$pack"
    check "an operator restores the intact backup" quiet as olga backup restore lv --name lv3
    says "into new volumes" 0 "fast:lv3-*fast:lv3-*" machine_field lv3 'description.disks[].path'
    for i in 0 1; do
        invariant "with the data of disk$i" cmp "$(volume_of lv $i)" "$(volume_of lv3 $i)"
    done
    quiet on 1 vm delete lv lv3 --wait
    check "which are deleted with the machines" await has_no_volumes 'lv*'
fi

# ---- its host is lost ----
truncate -s 1M "$work/near2/cd.iso"
require "three more machines have run there" eval 'create pinned idle --disk "$work/pinned.img,size=1M" --host h2 &&
    create mixed idle --disk near:1M,backup=off --disk data:1M --host h2 &&
    create cd idle --disk data:1M --disk near:cd.iso,ro --host h2 && quiet on 1 vm kill pinned mixed cd'
quiet on 1 snapshot db early
require "a snapshot is on both hosts" eval 'quiet on 1 vm migrate db h1 --wait && quiet on 1 vm migrate db h2 --wait'
quiet on 1 set db --disk data:1M
scribble db
newer=$(disk_of db)
cp "$newer" "$work/newer"
await eval '[ "$(leading_host 1)" = 1 ]' # the vote is back after the drain
power_off 2
await hosts_alive 1
says "ferry vm why names the backup and the command" 0 \
    "*latest backup is $(status db 'id[:8]')*declare-dead h2 && ferry vm backup restore db --from $nas" on 1 vm why db
check "a file at the same path could be a stale copy" refuses "'h2' has the latest data" on 1 backup pinned --to "$nas"
check "so it isn't cloned either" refuses "'h2' has the latest data" on 1 clone pinned
check "a disk that a backup omits doesn't block it" quiet on 1 backup mixed --to "$nas"
check "nor the export of another disk" quiet on 1 disk export mixed/disk1 "$work/mixed.raw"
check "a snapshot doesn't need an ISO" quiet on 1 snapshot cd first
check "nor does a clone" quiet on 1 cluster api vm.clone name=cd disks_only=true start=false
check "a named local disk might be on the lost host" refuses "with --host" on 1 vm create x --kernel "$guest" --disk near:x.img,size=1M
mixed=$(machine_field mixed uuid)
quiet on 1 vm delete mixed --wait
says "the deletion of a local disk waits for its host" 0 "*h2*" machine_field "$mixed" pending_cleanup
says "a silent host isn't enough" 1 "*host 'h2'*may have newer data*" on 1 vm backup restore db --from "$nas"
quiet on 1 cluster declare-dead h2 --yes 2>/dev/null
says "after the declaration, the machine starts from its backup" 0 "*disk2 isn't in the backup*'data:db-*' will be detached*" \
    on 1 vm backup restore db --from "$nas"
check "as the same machine" test "$(machine_field db uuid) $(host_of db)" = "$uuid 1"
check "with the backup's data" cmp "$work/saved" "$(disk_of db)"
lists_snapshots() { on 1 disk ls --cluster --host h1 | grep -q '^db/snapshots  *h1  *detached'; }
check "the last copy of its former snapshots is listed" lists_snapshots
host_boot 2
check "the host returns" await hosts_alive 2
invariant "and keeps its newer disk" cmp "$work/newer" "$newer"
says "for an operator" 0 "*$(basename "$(dirname "$newer")")*" on 1 cluster api disk.list host=h2
check "which is no obstacle to a migration" quiet on 1 vm migrate db --wait
invariant "and outlasts it" cmp "$work/newer" "$newer"
quiet on 1 prune disks --yes --cluster --old
check "the former snapshots aren't pruned" lists_snapshots

# ---- it is replaced outside the cluster ----
alone() { FERRY_DATA_DIR=$work/alone-data "$ferry" backup "$@" --runtime-dir "$work/alone" --password-file "$work/password"; }
check "the restored machine is backed up" quiet on 1 backup db --to "$nas"
check "and is no stale copy" quiet on 1 backup prune db --keep 9
check "a single host takes the machine over" eval 'quiet alone restore db --from "$nas" --declare-dead && quiet alone db --to "$nas"'
says "the cluster's copy then removes no backups" 1 "*is stale*" on 1 backup prune db --keep 1

invariant "no machine ran twice" check_traces
finish
