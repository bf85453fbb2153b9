#!/bin/sh
# test: check kvm namespaces leases
# A replica stays usable when an operation on its machine is interrupted, or when its disks are damaged in between.
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
lease_seconds=8 lease_times="--lease 8s --deadline 7s --stop 500ms --renew 400ms" # long enough for a busy computer
require "two hosts and a witness form a cluster" replica_hosts_start
require "a replicated machine runs" eval 'create_writer db "" --replica h2 && await replica_is db current h2'
disk=$(machine_field db 'description.disks[0].path[4:]' 3)
is_marked() { on 3 cluster storage | grep '^h2 *ssd: *local'; }
check "the replica's pool is marked, although no machine has run there" await is_marked

# ---- a hot-plug that ferryd didn't record ----
add_next_disk db 'path: "ssd:late.img", size: 1048576'
quiet on 3 pause db && quiet on 3 resume db && await machine_is db running 3 # so that the agent has polled
check "a pending disk isn't part of the running machine" machine_runs_with db '(.description.disks | length) == 2' 3
require "the process receives the disk" eval 'plug_without_api 2 "$(machine_field db uuid 3)" disk2 | grep result'
check "the agent records it" await machine_runs_with db '.next == null and (.description.disks | length) == 3' 3
check "and the replica receives it" await eval 'test -e "$work/ssd2/late.img" && replica_is db current h2'

# ---- turning replication off and on ----
require "the machine stops" eval 'quiet on 3 stop db && await replica_is db exact h2'
mv "$work/ssd1/$disk" "$work/original" && truncate -s 8M "$work/ssd1/$disk"
is_dropped() { host_store get "ferry/owners/$(machine_field db uuid 3)" | jq -e '(.replica.host // "") == ""'; }
says "the replica of a replaced disk can't be turned off" 1 "*only copy*disk0 was replaced*--force*" on 3 set db --replica off
require "with --force, it's turned off and on" eval 'quiet on 3 set db --replica off --force && await is_dropped && quiet on 3 set db --replica h2'
check "a disk that was replaced in between is reported" await status_warns "'db'.*disk0 was replaced" 3
check "and doesn't overwrite the replica" cmp "$work/original" "$work/ssd2/$disk"
mv "$work/original" "$work/ssd1/$disk"
truncate -s 1M "$work/ssd1/existing.img" && quiet on 3 set db --disk ssd:existing.img 2>/dev/null
says "a failover is rejected while the replica is missing an attached file" 1 "*doesn't include disk3*" on 3 start db --from-replica --yes
truncate -s 1M "$work/ssd1/only-here.img" && quiet on 3 set db --remove disk3 --disk ssd:pending.img,base=ssd:only-here.img 2>/dev/null
says "or a new overlay" 1 "*doesn't include disk3*" on 3 start db --from-replica --yes
quiet on 3 set db --remove disk3 2>/dev/null
require "the original is accepted again" eval 'quiet on 3 start db && await replica_is db current h2'

# ---- detached disks ----
yes base | head -c 2M | tee "$work/ssd1/base.img" >"$work/ssd1/golden.img"
require "a machine with four disks is stopped" eval 'create_writer cold "" --replica h2 --disk ssd:doomed.img,size=1M \
    --disk ssd:orphan.img,base=ssd:golden.img && quiet on 3 stop cold && await replica_is cold exact h2'
kept=$(machine_field cold 'description.disks[1].path[4:]' 3)
says "a replica's image can't be deleted" 1 "*Turn off its replica first*" on 3 disk rm --host h2 ssd:doomed.img
rm "$work/ssd1/doomed.img" && echo other >"$work/ssd1/golden.img"
says "disk check reports an overlay whose base was overwritten" 1 "*cold/disk3 on h1: *golden.img*changed size*" on 3 disk check --cluster
says "so the stopped machine's replica can't be turned off" 1 "*only copy of disk2*host 'h1'*--force*" on 3 set cold --replica off
quiet on 3 set cold --remove disk1 --remove disk2 --remove disk3 2>/dev/null
check "detaching a disk that the holder has lost keeps the replica's copy" await eval 'test -s "$work"/ssd2/doomed.img.lost-*[0-9]'
check "as does detaching an overlay whose base is lost" await eval 'cmp "$work/ssd1/base.img" "$work"/ssd2/orphan.img.lost-*[0-9]'
check "but not that of an intact disk" await eval '! ls "$work/ssd2/$kept"*'

# ---- an overlay's other files ----
cp "$work/ssd1/base.img" "$work/ssd1/template.img"
require "a clone of a template runs" eval 'create_writer copy "" --replica h2 --disk ssd:copy.img,base=ssd:template.img &&
    await replica_is copy current h2 && quiet on 3 stop copy && await replica_is copy exact h2'
mv "$work/ssd1/copy.img.map" "$work/map" && quiet on 3 set copy --remove disk2 --disk ssd:copy.img 2>/dev/null
says "without its map, the overlay isn't accepted as a whole disk" 1 "*disk2 was replaced*--from-replica*" on 3 start copy
invariant "so the only complete copy is intact" cmp "$work/ssd1/base.img" "$work/ssd2/copy.img"
mv "$work/map" "$work/ssd1/copy.img.map"
require "with its map, it runs again" eval 'quiet on 3 stop copy && quiet on 3 set copy --remove disk2 --disk ssd:copy.img,base=ssd:template.img &&
    quiet on 3 start copy && await replica_is copy current h2'
rm "$work/ssd1/template.img"
check "a base that is deleted while in use is reported" await status_warns "'copy'.*deleted or replaced.*--from-replica" 3
says "and protects the replica" 1 "*only copy*disk2*" on 3 set copy --replica off
check "and the machine recovers from its replica" eval 'quiet on 3 kill copy && quiet on 3 start copy --from-replica --yes &&
    cmp "$work/ssd1/base.img" "$work/ssd2/copy.img"'

# The replica's host misses the detachment. With "start" and "hotplug", it also misses the update before the next start.
for step in update start hotplug; do
    cp "$work/ssd1/base.img" "$work/ssd2/template.img"
    require "an overlay is replicated" eval 'quiet on 3 stop copy && quiet on 3 set copy --remove disk2 --disk "ssd:$step.img,base=ssd:template.img" &&
        quiet on 3 start copy && await replica_is copy current h1 && quiet on 3 stop copy && await replica_is copy exact h1'
    kill -STOP "$(listener_pid 1)" && rm "$work/ssd2/$step.img.map"
    quiet on 3 set copy --remove disk2 2>/dev/null
    [ $step != hotplug ] || quiet on 3 start copy
    require "it's reattached" quiet on 3 set copy --disk "ssd:$step.img"
    [ $step != start ] || quiet on 3 start copy
    kill -CONT "$(listener_pid 1)"
    invariant "without its map, which keeps the replica's copy ($step)" await eval 'cmp "$work/ssd1/base.img" "$work/ssd1/$step.img".lost-*[0-9]'
done
quiet on 3 stop copy && quiet on 3 set copy --replica off 2>/dev/null && quiet on 3 vm rm copy --yes --wait 2>/dev/null

# ---- recovering an overlay from a whole copy ----
require "a replicated overlay and another machine are stopped" eval 'create_writer lean "" --replica h2 --disk ssd:lean.img,base=ssd:base.img && quiet on 3 stop lean &&
    await replica_is lean exact h2 && create_writer donor "" --host h1 && quiet on 3 stop donor'
rm "$work/ssd1/lean.img"
says "a whole disk can't be written beside its old map" 1 "*lean.img.map*" on 1 disk export donor/disk0 "$work/ssd1/lean.img"
rm "$work/ssd1/lean.img.map"
check "without the map, it replaces the overlay" eval 'quiet on 1 disk export donor/disk0 "$work/ssd1/lean.img" &&
    quiet on 3 set lean --remove disk2 --disk ssd:lean.img && quiet on 3 start lean --force && await replica_is lean current h2'

mkdir "$work/yesterday" && quiet on 3 stop lean && cp -a "$work/ssd1/lean.img"* "$work/yesterday"
require "it runs once more" eval 'quiet on 3 start lean && await replica_is lean current h2 && quiet on 3 stop lean && await replica_is lean exact h2'
mv "$work/ssd1/lean.img.epoch" "$work/epoch" && cp "$work/yesterday/lean.img.epoch" "$work/ssd1"
says "an outdated copy's error points to the replica" 1 "*disk2 isn't the copy*--from-replica*" on 3 start lean
mv "$work/epoch" "$work/ssd1/lean.img.epoch"
require "the current copy starts" eval 'quiet on 3 stop lean && quiet on 3 start lean && await replica_is lean current h2'
mv "$work/ssd1/lean.img.epoch" "$work/epoch"
check "a missing .epoch file isn't mistaken for a replaced disk" await status_warns "'lean'.*'.epoch' file of disk2 is missing" 3
mv "$work/epoch" "$work/ssd1/lean.img.epoch" && await replica_is lean current h2

# ---- a read-only data disk ----
echo data >"$work/ssd1/data.img" && truncate -s 32M "$work/ssd1/data.img"
require "it's attached" eval 'quiet on 3 set lean --disk ssd:data.img,ro && await cmp "$work/ssd1/data.img" "$work/ssd2/data.img"'
check "its copy is sparse" test "$(du -m "$work/ssd2/data.img" | awk '{ print $1 }')" -le 1
quiet on 3 stop lean && echo changed | dd of="$work/ssd1/data.img" bs=1M seek=20 conv=notrunc status=none && quiet on 3 start lean
check "a change anywhere in it is reported" await status_warns "'lean'.*data.img.*different contents" 3
quiet on 3 stop lean && quiet on 3 set lean --replica off 2>/dev/null && quiet on 3 vm rm lean --yes --wait 2>/dev/null

# ---- a live migration of a truncated disk ----
require "another machine runs" eval 'create_writer log "" --replica h2 && await replica_is log current h2'
short=$(machine_field log 'description.disks[0].path[4:]' 3)
await grep -q '[^[:cntrl:]]' "$work/ssd2/$short" && quiet on 3 pause log
truncate -s 4K "$work/ssd1/$short"
says "a truncated disk can't be migrated" 1 "*truncated*" on 3 migrate log h2
check "so its replica can still be started" eval 'quiet on 3 kill log && quiet on 3 start log --from-replica --yes && await found_records log 1'
quiet on 3 stop log && quiet on 3 vm rm log --yes --wait 2>/dev/null

# ---- a base that is renamed or modified while in use ----
cp "$work/ssd1/base.img" "$work/ssd1/moving.img"
require "a guest has an overlay" eval 'quiet on 1 vm create trim --wait --kernel "$guest" --append test=disks --memory 32M --replica h2 \
    --disk ssd:trim.img,base=ssd:moving.img && await replica_is trim current h2 && await eval "on 3 vm logs trim | grep -q disks.ready"'
guest_does() {
    PYTHONPATH=$root/tests/lib python3 -c 'import disk_guest, sys; disk_guest.Guest(sys.argv[1]).ask(sys.argv[2])' \
        "$work/run1/$(machine_field trim uuid 3)" "$*"
}
mv "$work/ssd1/moving.img" "$work/ssd1/moved.img"
require "its base is renamed, and it discards and writes blocks" eval 'await status_warns "trim.*base images is missing" 3 &&
    guest_does do=discard disk=disk0 at=0 count=2048 value=0 && guest_does do=write disk=disk0 at=8 count=8 value=7'
check "the write is replicated" await cmp -i 4096 -n 4096 "$work/ssd1/trim.img" "$work/ssd2/trim.img"
invariant "and the other blocks are intact" cmp -i 8192 "$work/ssd1/base.img" "$work/ssd2/trim.img"
says "a migration doesn't suggest renaming the only complete copy" 1 "*only complete copy of disk0*--from-replica*" on 3 migrate trim h2
says "the disk can't grow without its base" 1 "*cannot grow*disk0*moving.img*" on 3 set trim --disk disk0,size=4M
mv "$work/ssd1/moved.img" "$work/ssd1/moving.img" && echo other >>"$work/ssd1/moving.img"
check "but a modified base stops replication" await replica_is trim behind h2
check "and the status names it" await status_warns "trim.*modified.*'moving.img'. Restore the original" 3
says "and the replica can't be turned off" 1 "*only copy*" on 3 set trim --replica off
quiet on 3 kill trim && quiet on 3 vm rm trim --yes --wait --all-disks

# ---- an overlay that a migration leaves behind ----
require "a machine has an overlay" eval 'create_writer thin "" --replica h2 --disk ssd:thin.img,base=ssd:base.img,size=3M &&
    await replica_is thin current h2'
printf unrecorded | dd of="$work/ssd1/thin.img" bs=1 seek=2500000 conv=notrunc status=none # as a crash can leave, outside the map
flat() { cat "$work/ssd1/base.img" /dev/zero | head -c 3M | cmp - "$1"; }
cp -p "$work/ssd1/base.img" "$work/golden" && yes other | head -c 2M >"$work/ssd1/base.img"
says "it can't be migrated once its base is overwritten" 1 "*base image of disk2 was modified*" on 3 migrate thin h2
invariant "so the replica remains intact" cmp -n 2M "$work/golden" "$work/ssd2/thin.img"
cp -p "$work/golden" "$work/ssd1/base.img"
require "with the original base, it swaps roles" eval 'await replica_is thin current h2 && overlay=$(stat -c "%i %w" "$work/ssd1/thin.img") && quiet on 3 migrate thin h2 && await replica_is thin current h1'
check "the overlay becomes a flat replica" eval 'test ! -e "$work/ssd1/thin.img.map" && flat "$work/ssd1/thin.img"'
check "in place" eval '[ "$(stat -c "%i %w" "$work/ssd1/thin.img")" = "$overlay" ]'
check "from which the machine can start" eval 'quiet on 3 stop thin && await replica_is thin exact h1 &&
    quiet on 3 start thin --from-replica --yes && await runs_on thin h1'
quiet on 3 stop thin && quiet on 3 set thin --replica off 2>/dev/null && quiet on 3 vm rm thin --yes --wait 2>/dev/null

# ---- a migration whose target is lost before its first update ----
await records_field db wrote wrote >/dev/null
wrote=$(records_field db wrote wrote)
obstacle=$work/ssd1/.replicas/$(machine_field db uuid 3) # a file there keeps the receiver from opening the replica
mkdir -p "${obstacle%/*}" && touch "$obstacle"
require "the machine migrates to its replica's host" quiet on 3 migrate db h2
power_off 2
unblock_untouched() { rm "$obstacle" && [ -z "$(find "$work/ssd1/.replicas" -name state)" ]; }
require "no update has reached the source" unblock_untouched
await machine_is db lost 3 && quiet on 3 vm declare-dead db --yes 2>/dev/null
says "the source's old copies aren't used automatically" 0 "*--from-replica*" on 3 vm ls
says "but a user can start them" 0 "*will lose all writes*" on 3 start db --from-replica --yes
invariant "with the records from before the migration" await found_records db "$wrote"
host_boot 2
check "the target becomes the replica's host when it returns" await replica_is db current h2
check "and keeps its own disks" test -e "$work/ssd2/$disk".lost-*[0-9]

# ---- the same after a failover that lost nothing ----
require "updates fail while the machine runs" eval 'quiet on 3 set db --max-loss 8s && mv "$work/ssd1/$disk" "$work/ssd1/renamed" &&
    await status_warns "db.*replica is behind: .*$disk" 3'
job=$(machine_field db uuid 3).send.job
sender=$(ip netns pids "$net-1" | xargs ps -o pid=,comm= | awk '$2 == "ferry-replicate" { print $1 }' |
    xargs -I PID find /proc/PID/fd -lname "*/$job" 2>/dev/null | awk -F/ '{ print $3 }')
require "and the sender still reports that error at the shutdown" kill -STOP "$sender"
mv "$work/ssd1/renamed" "$work/ssd1/$disk"
wrote=$(records_field db wrote wrote)
require "the holder shuts down" eval 'quiet on 1 cluster shutdown && power_off 1 && await runs_on db h2'
check "a snapshot of a stopped machine points to its replica" await eval 'on 3 snapshot cold late 2>&1 | grep "replica on host .h2.*ferry start cold"'
quiet on 3 set db --disk ssd:1M 2>/dev/null
touch "$obstacle"
host_boot 1
await hosts_alive_at 3 3 && power_off 2
require "no update has reached it after its reboot" unblock_untouched
await machine_is db lost 3 && quiet on 3 vm declare-dead db --yes 2>/dev/null
says "a disk that was added in the meantime is named" 1 "*doesn't include disk3*" on 3 start db --from-replica --yes
check "without it, the host's own disks can be started" eval 'quiet on 3 set db --remove disk3 && quiet on 3 start db --from-replica --yes'
invariant "with all of their records" await found_records db "$wrote"
invariant "no machine ran twice" check_traces
finish
