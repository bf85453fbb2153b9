#!/bin/sh
# test: quick kvm network namespaces
# The plan covers everything that is sent or stays behind, and the exit status reflects the outcome.
. tests/lib/migration.sh
use_fake_ssh
export FERRY_RUNTIME_DIR="$work/a"
move() { ferry migrate "$@" --disks copy --downtime 10s; }

scribble "$work/disk" 1 1024
require "a machine starts" run web idle --disk "$work/disk,format=raw" --disk "$work/spare,size=64K" --disk "$work/busy,size=64K"
says "it can't migrate to its own host" 1 "*are the same host" move web a --name other
receive a other
says "nor to a receiver there" 1 "*are the same host*" move web "$place"

# ---- what matters at the next start ----
mkdir "$work/folder" && ip tuntap add absent0 mode tap
require "a machine has pending changes" eval 'run later idle --net user && ferry set later --share "$work/folder" --net net0=tap=absent0'
rmdir "$work/folder" && ip link delete absent0
says "the plan warns that they won't work on the target" 0 "*next start*will fail*absent0*will fail*cannot share*" move later b --dry-run
ferry rm --force later

require "a new machine shares its port with a running one" eval '
    ferry create "$GUEST" --memory 32M --name spare --restart always -p 8080:80 && run active idle -p 8080:80'
check "it migrates offline regardless" ferry migrate spare b --offline
says "and its restart policy still waits for the first start" 0 "" at b ferry start --at-boot
ferry rm --force active spare && at b ferry rm --force spare

# ---- signals ----
for signal in TERM HUP; do
    setsid env --default-signal ferry migrate web b --disks copy --bandwidth 4K >"$work/said" 2>&1 &
    command=$!
    await phase_is a web rounds
    kill -s $signal -- -$command
    wait $command
    check "SIG$signal makes the command fail" [ $? = 1 ]
    require "and cancels the migration" phase_is a web failed
    require "which leaves nothing on the target" nothing_left b web
done

# ---- space ----
ferry snapshot web before --disks-only >/dev/null
mkdir -m 700 "$work/small" "$work/small/.machines"
if mount -t tmpfs -o size=100M,mode=700 none "$work/small/.machines" 2>/dev/null; then
    at_exit "umount --lazy $work/small/.machines"
    filler=$work/small/.machines/.filler
    fallocate -l 92M "$filler" # the margin is 2 MiB
    says "disks and snapshots must fit together" 1 "*snapshots*Free up space*--no-snapshots*" move web small --dry-run
    says "the disks alone do" 0 "*total *MiB*snapshot 'before' will remain*" move web small --dry-run --no-snapshots
    fallocate -l 95M "$filler"
    says "unless they would use the margin" 1 "*disks need*reserving space*" move web small --no-snapshots
    truncate -s 92M "$filler"
    receive small --token secret
    says "without a plan, the copy stops at the margin" 1 "*space*" move web "$place" --token secret
    rm "$filler"
else
    skip "a target with little space" "no tmpfs can be mounted here"
fi

# ---- what stays behind ----
ferry set web --remove disk1 --force >/dev/null
mkdir -p "$work/a/.machines/.backup-schedules"
echo '[{"machine": "", "location": "/backups", "every_ms": 86400000}]' >"$work/a/.machines/.backup-schedules/schedules.json"
says "the plan names what stays behind" 0 "*backup schedule for '/backups'*detached disk '$work/spare'*" move web b --dry-run

ferry set web --remove disk2 --timeout 1ms >/dev/null 2>&1 # this guest never releases a disk
check "a migration succeeds even if its output is lost" eval 'move web b >/dev/full'
has_one_disk() { jq -e '.disks | length == 1' "$work/b/.machines/web/description.json" >/dev/null; }
check "a pending removal moves with the machine" await has_one_disk
end_machine b web
says "which keeps the disk's data" 0 "*web/disk2*detached*" at b ferry disk ls
says "a stopped machine can't migrate to its own host either" 1 "*are the same host" at b ferry migrate web b --offline
finish
