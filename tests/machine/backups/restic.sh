#!/bin/sh
# test: quick kvm
# test[newer]: soak kvm namespaces -- newer
# restic checks, restores, prunes and copies ferry's backups, and ferry reads what restic has rewritten.
. tests/lib/backup.sh
if [ "${1:-}" = newer ]; then
    command -v micromamba >/dev/null || skip_all "a newer restic" "needs micromamba"
    require "conda-forge's restic is installed" env -u LD_PRELOAD micromamba create -q -y -p "$work/conda" -c conda-forge 'restic>=0.18'
    PATH=$work/conda/bin:$PATH
    check "it agrees with the model of disks" tests/machine/disks/random_backups.py --seed 9500 --runs 3 --shrink 0
    rm -r "$repository" # so that this restic creates it
fi
back_up() { ferry backup web --to "$repository" "$@"; }
random_disk "$work/disk"
cp "$work/disk" "$work/first"
require "a machine runs" run web idle --disk "$work/disk"

says "the first backup says why it reads everything" 0 "*reading disk0 in full*no previous backup*completed*" back_up
check "the second one reads and adds next to nothing" json_is '.incremental and .read_bytes == 0 and .added_bytes < 3000' back_up
check "restic restores the backup" restic restore latest --target "$work/out" ${1:+--sparse}
check "with the disk" cmp "$work/disk" "$work/out/disk0/disk0.raw"
check "and the kernel" cmp "$GUEST" "$work/out/kernel"
[ -z "${1:-}" ] || check "and with holes" [ "$(du -k "$work/out/disk0/disk0.raw" | cut -f 1)" -lt 2000 ]

scribble "$work/disk" 600
says "a spot check finds a change behind the machine's back" 0 "*modified outside the machine*spot check*" back_up
check "and the backup has that change" restic_has "$work/disk"
check "the list has all backups" json_is 'length == 3 and .[0].time_ns < .[2].time_ns' ferry backup ls web
first=$(jq -r '.[0].id[:8]' "$work/json") time=$(jq -r '.[1].time' "$work/json")
check "a disk is restored by the backup's ID" ferry backup restore web --at "$first" --disk disk0 --output "$work/by-id"
check "as it was" cmp "$work/first" "$work/by-id"
check "and by a time" ferry backup restore web --at "$time" --disk disk0 --output "$work/by-time"
check "as it was then" cmp "$work/first" "$work/by-time"
says "no file is overwritten" 1 "*exists*" ferry backup restore web --disk disk0 --output "$work/by-id"
says "a date before all backups" 1 "*cannot find*backup of 'web'*2020-01-01*" ferry backup verify web --at 2020-01-01
says "a date that doesn't exist" 2 "*invalid value '2026-02-31'*" ferry backup verify web --at 2026-02-31

require "a second machine runs" run other idle
check "and is backed up without a disk" ferry backup other --to "$repository"
for rule in 0 7x 7d,3d '7d,' ''; do
    says "--keep '$rule' is refused" 2 "*invalid retention policy*" back_up --keep "$rule"
done
check "--keep removes old backups" back_up --keep 7d,1
check "of that machine only" json_is 'map(.machine) | length < 4 and index("other") != null' ferry backup ls
check "restic prunes all that is unused" restic prune --max-unused 0
check "the next backup is still incremental" json_is .incremental back_up
says "and intact" 0 "*is intact" ferry backup verify web
check "restic finds no fault and no lock" restic check --read-data

tests/lib/restic_repository.py "$work/copy" "$RESTIC_PASSWORD"
check "restic copies a backup" env RESTIC_FROM_PASSWORD="$RESTIC_PASSWORD" \
    restic -r "$work/copy" copy --compression off --from-repo "$repository" latest
check "which ferry can read" ferry backup verify web --from "$work/copy"
finish
