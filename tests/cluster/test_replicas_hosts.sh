#!/bin/sh
# test: check kvm namespaces leases
# What happens to a replicated machine when its hosts are rebooted or drained, or lose their pools.
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
lease_seconds=8 lease_times="--lease 8s --deadline 7s --stop 500ms --renew 400ms" # long enough for a busy computer
require "two hosts and a witness form a cluster" replica_hosts_start
has_lost_disks() { ls "$work/ssd$1"/*.lost-*[0-9]; }
shuts_down() { on "$1" cluster shutdown && power_off "$1"; }

require "a replicated machine runs" create_writer db "" --replica auto
require "its replica becomes current" await replica_is db current h2
quiet on 3 snapshot db first

# ---- reboots ----
await records_field db wrote wrote >/dev/null
wrote=$(records_field db wrote wrote)
require "its host shuts down" shuts_down 1
require "the machine restarts on the other host" await runs_on db h2
invariant "with all of its records" await found_records db "$wrote"
says "as the events confirm" 0 "*without losing any writes*" on 3 events --since 5m --once
host_boot 1
require "the old host takes over the replica" await replica_is db current h1
check "without keeping a second copy" not has_lost_disks 1
says "the list of snapshots says where they are" 0 "*note: *ferry migrate db h1*" on 3 snapshot ls db
says "and so does a restore" 1 "*ferry migrate db h1*no snapshot named 'first'*" on 3 restore db first --yes
check "the snapshots are available again on that host" eval 'quiet on 3 migrate db h1 && on 3 snapshot ls db | grep "^first"'
check "so the note is gone" eval 'on 3 snapshot ls db >"$work/listed" 2>&1 && ! grep note: "$work/listed"'

await replica_is db current h2
is_exact() { quiet on 3 stop db && await replica_is db exact "$1"; }
swaps() { is_exact "$2" && quiet on 3 start db --from-replica --yes && await replica_is db current "$1" && not has_lost_disks "${1#h}"; }
check "a manual failover that loses nothing keeps no second copy either" eval 'swaps h1 h2 && swaps h2 h1'

disk=$(machine_field db 'description.disks[1].path[4:]' 3)
tamper() { printf tampered | dd of="$work/ssd$1/$disk" bs=1 seek=8388000 conv=notrunc status=none; }
require "another program modifies a replica" eval 'is_exact h2 && tamper 2'
check "which the next update repairs" eval 'quiet on 3 start db && await replica_is db current h2 && is_exact h2 && replica_matches db'
require "it's modified again" tamper 2
says "a failover to such a replica warns" 0 "*another program has modified*" on 3 start db --from-replica --yes
invariant "and keeps the intact disks" await has_lost_disks 1
require "which can be deleted" eval 'await replica_is db current h1 && rm "$work"/ssd1/*.lost-* && swaps h2 h1'

truncate -s 8M "$work/ssd1/impostor" && mv "$work/ssd1/impostor" "$work/ssd1/$disk"
quiet on 3 kill db
check "a disk that was replaced while it ran isn't replicated" await status_warns "'db'.*disk1 was replaced" 3
says "or migrated over the replica" 1 "*disk1 was replaced*" on 3 migrate db h2 --offline
invariant "so the replica still has its records" eval 'quiet on 3 start db --from-replica --yes && await found_records db 1'
require "and becomes the disk again" eval 'await replica_is db current h1 && rm "$work"/ssd1/*.lost-* && swaps h2 h1'

is_only_copy() { [ $(($(od -An -tu1 -j8220 -N1 "$work/ssd2/$disk.epoch") & 2)) = 2 ]; } # a flag in the label
replace_disk() { # with a marked copy, because the guest stops if its disks don't match
    quiet on 3 pause db && await cmp "$work/ssd1/$disk" "$work/ssd2/$disk" && cp "$work/ssd1/$disk" "$work/original" &&
        cp "$work/original" "$work/ssd1/impostor" && mv "$work/ssd1/impostor" "$work/ssd1/$disk" && await is_only_copy &&
        date +%N | dd of="$work/ssd1/$disk" bs=1 seek=8388000 conv=notrunc status=none
}
has_kept_records() { cmp "$work/original" "$work/ssd2/$disk".lost-*[0-9]; }
require "the disk is replaced again" replace_disk
check "which the status reports while the machine runs" await status_warns "'db'.*deleted or replaced.*--from-replica" 3
check "it can still be snapshotted" on 3 snapshot db rescued
require "the machine is forced to use the new file" eval 'quiet on 3 kill db && quiet on 3 start db --force && await replica_is db current h2'
invariant "which doesn't overwrite the only copy of the old one" has_kept_records
check "the status reports that copy" await status_warns "'h2'.*ferry disk rm --host h2 .*lost-" 3
check "which can be deleted" eval 'quiet on 3 disk rm --host h2 "ssd:$(cd "$work/ssd2" && ls "$disk".lost-*[0-9])" && ! has_lost_disks 2'
require "a snapshot's disks are restored" eval 'quiet on 3 restore db first --yes && await replica_is db current h2'
check "which doesn't count as a replacement" not has_lost_disks 2
require "the pool is copied to another drive" eval 'is_exact h2 && cp -a "$work/ssd1" "$work/drive" && cp -a --remove-destination "$work/drive/$disk"* "$work/ssd1"'
check "which doesn't count either" eval 'quiet on 3 start db && await replica_is db current h2 && not has_lost_disks 2'
require "a stopped machine's disk is replaced" eval 'is_exact h2 && mv "$work/ssd1/$disk" "$work/original" && cp "$work/drive/$disk" "$work/ssd1"'
says "disk check reports that" 1 "*disk1 was replaced*" on 3 disk check --cluster
says "it doesn't start" 1 "*disk1 was replaced*--from-replica*--force*" on 3 start db
quiet on 3 stop db
invariant "so the replica is unchanged" cmp "$work/original" "$work/ssd2/$disk"
require "the original file still works" eval 'mv "$work/original" "$work/ssd1/$disk" && quiet on 3 start db && await replica_is db current h2'
mv "$work/ssd1/testguest.elf" "$work/kernel" # which doesn't stop the updates
require "the disk is replaced a third time" replace_disk
mv "$work/kernel" "$work/ssd1/testguest.elf"
says "the replica can't be turned off while it may be the only copy" 1 "*only copy of disk1*--from-replica*" on 3 set db --replica off
says "stopping the machine points to the replica" 1 "*--from-replica*would lose data*" on 3 stop db
turns_off() { quiet on 3 cluster api vm.rules name=db replica=off force=true && await test ! -e "$work/ssd2/$disk.epoch"; }
require "the API turns replication off" turns_off
invariant "which keeps the only copy too" has_kept_records
require "it's turned on and off again" eval 'quiet on 3 set db --replica h2 && await replica_is db current h2 && await is_only_copy && turns_off'
invariant "which keeps another copy" [ "$(has_lost_disks 2 | wc -l)" = 2 ]
require "the machine restarts" eval 'quiet on 3 kill db && rm "$work"/ssd2/*.lost-* && quiet on 3 start db'
require "and is replicated again" eval 'quiet on 3 set db --replica auto && await replica_is db current h2'

require "the host shuts down again" shuts_down 1
disk=$work/ssd1/$(machine_field db 'description.disks[0].path[4:]' 3)
printf repaired | dd of="$disk" conv=notrunc status=none
host_boot 1
require "and returns" await replica_is db current h1
invariant "a disk that was modified in the meantime is kept" grep -q repaired "$disk".lost-*[0-9]

require "the replica's host prepares for a reboot" on 1 cluster shutdown
check "which the holder records while the store has a quorum" await replica_is db behind h1
power_off 1 && host_boot 1
require "the replica catches up afterward" await replica_is db current h1

# ---- a lost pool ----
is_exact h1
power_off 2
mv "$work/ssd2" "$work/broken" && mkdir "$work/ssd2"
host_boot 2
await eval 'on 3 cluster storage --host h2 | grep -q "ssd: *missing"'
on 3 start db --timeout 1s >/dev/null 2>&1
check "the status offers the replica to a machine that has lost its disks" await status_warns "'db'.*--from-replica" 3
says "and so does ferry why" 0 "'db' needs attention*--from-replica*" on 1 why db
quiet on 3 stop db
says "a deletion that keeps the disks doesn't destroy the replica" 1 "*its replica would be deleted*--from-replica*" on 3 vm rm db --keep-disks --yes
quiet on 3 cluster drain h1
says "a drained host doesn't take over" 1 "*undrain h1*" on 3 start db --from-replica --yes
quiet on 3 cluster undrain h1 && quiet on 3 cluster drain h2
check "the machine starts from it, even if its own host is drained" eval 'await quiet on 3 start db --from-replica --yes --timeout 10s && runs_on db h1'
quiet on 3 cluster undrain h2
check "the empty mount point is rejected for the new replica" await status_warns "'db'.*behind: .*isn't recognized" 3
invariant "so nothing is written there" test -z "$(ls -A "$work/ssd2")"
check "until an operator adopts it" eval 'quiet on 3 cluster adopt-storage h2 ssd && await replica_is db current h2'

create_writer mail "" --replica h2 && await replica_is mail current h2 && quiet on 3 stop mail && await replica_is mail exact h2
power_off 2
rm -r "$work/ssd2" && mkdir "$work/ssd2"
host_boot 2
await eval 'on 3 cluster storage --host h2 | grep -q "ssd: *missing"'
require "the drive with a stopped machine's replica is replaced" await quiet on 3 cluster adopt-storage h2 ssd
check "which creates the replica again" await eval 'replica_matches mail && replica_is mail exact h2'
rm "$work/ssd2/$(machine_field mail 'description.disks[0].path' | sed 's/^ssd://')"
kill -HUP "$(ferryd_pid 2)" # instead of waiting for the next check of the pool
check "so does deleting one of the replica's disks" await eval 'replica_matches mail && replica_is mail exact h2'
state=$work/ssd2/.replicas/$(machine_field mail uuid)/state
rm "$state" && kill -HUP "$(ferryd_pid 2)"
check "or its state" await eval 'test -e "$state" && replica_is mail exact h2'
quiet on 3 stop db
says "adopting a machine's own storage mentions its replica" 0 "*replica of 'mail' may be newer*" on 3 cluster adopt-storage h1 ssd
require "whose machines then run again" eval 'await quiet on 3 start db && await replica_is db current h2'
disk=$work/ssd1/$(machine_field mail 'description.disks[1].path[4:]')
truncate -s 1M "$disk"
on 3 start mail --timeout 5s >/dev/null 2>&1
check "a truncated disk doesn't start" await eval 'machine_field mail reason | grep "disk1 was truncated"'
quiet on 3 stop mail
truncate -s 0 "$disk" && dd if=/dev/zero of="$disk.epoch" bs=1 seek=8228 count=24 conv=notrunc status=none
says "nor does an empty one that has no binding" 1 "*disk1 was truncated*" on 3 start mail
quiet on 3 stop mail
invariant "and neither replaces its replica" eval 'quiet on 3 start mail --from-replica --yes && runs_on mail h2 && await found_records mail 1'
quiet on 3 stop mail
check "its disks can be kept once replication is off" eval 'quiet on 3 set mail --replica off && quiet on 3 vm rm mail --keep-disks --yes --wait'

# ---- a disk that is replaced while the replica is unreachable ----
require "a machine is restored while its replica's host hangs" eval 'create_writer log "" --replica h2 && await replica_is log current h2 &&
    quiet on 3 snapshot log early && kill -STOP "$(listener_pid 2)" && quiet on 3 restore log early --yes'
disk=$work/ssd1/$(machine_field log 'description.disks[0].path[4:]' 3)
is_bound() { [ $(($(od -An -tu8 -j8244 -N8 "$disk.epoch"))) = 8388608 ]; } # the binding's size
require "ferry still records its new file" await is_bound
cp "$disk" "$work/ssd1/impostor" && mv "$work/ssd1/impostor" "$disk" && quiet on 3 kill log 2>/dev/null
kill -CONT "$(listener_pid 2)"
says "and rejects another one" 1 "*disk0 was replaced*" on 3 start log
check "but a snapshot can replace that one" eval 'quiet on 3 stop log && quiet on 3 restore log early --yes && await replica_is log current h2'
require "replication is turned off" eval 'quiet on 3 set log --replica off && await test ! -e "$work/ssd2/${disk##*/}" && quiet on 3 stop log'
cp "$disk" "$work/ssd1/repaired" && mv "$work/ssd1/repaired" "$disk"
check "so a new replica accepts another file" eval 'quiet on 3 set log --replica h2 && await replica_is log exact h2 && quiet on 3 start log'
await replica_is log current h2 && quiet on 3 pause log && truncate -s 1M "$disk"
check "truncating a running machine's disk stops the updates" await status_warns "'log'.*disk0 was truncated" 3
truncate -s 8M "$disk" && quiet on 3 kill log
says "even if the file grows again" 1 "*disk0 was truncated*" on 3 start log
quiet on 3 stop log && quiet on 3 vm rm log --yes --wait

# ---- a slow deletion, and an overlay that loses its map ----
yes base | head -c 1M >"$work/ssd1/base.img"
require "an overlay is replicated" eval 'quiet on 1 vm create thin --wait --kernel "$guest" --append test=idle --memory 32M \
    --disk ssd:thin.img,base=ssd:base.img --replica h2 && await replica_is thin current h2'
state=$work/ssd2/.replicas/$(machine_field thin uuid 3)/state
mv "$state" "$work/state" && mkfifo "$state" # stalls the replica's deletion
exec 7<>"$state"
quiet on 3 set thin --replica off
require "a deletion stalls" await eval 'ip netns pids "$net-2" | xargs -I PID ls -l /proc/PID/fd 2>/dev/null | grep "$state"'
rm "$state" && cp "$work/state" "$state" && quiet on 3 set thin --replica h2
await eval "replica_is thin current h2 || status_warns \"'thin'.*behind: \" 3"
invariant "a new replica waits until the old one is deleted" not replica_is thin current h2
cat "$work/state" >&7 && exec 7>&-
require "and is then created" await replica_is thin current h2
mv "$work/ssd1/base.img" "$work/ssd1/base.kept" && yes other | head -c 1M >"$work/ssd1/base.img"
says "a snapshot that would need a replaced base is rejected" 1 "*base.img' has changed*" on 3 snapshot thin useless
mv "$work/ssd1/base.kept" "$work/ssd1/base.img"
rm "$work/ssd1/thin.img.map" && quiet on 3 kill thin
check "the loss of its map is reported" await status_warns "'thin'.*thin.img.map" 3
invariant "and doesn't damage the replica" cmp "$work/ssd1/base.img" "$work/ssd2/thin.img"
says "or produce an incomplete snapshot" 1 "*thin.img.map*" on 3 snapshot thin broken
says "disk check reports the missing map" 1 "*thin/disk0 on h1: *thin.img.map*" on 3 disk check --cluster
quiet on 3 set thin --replica off --force && quiet on 3 vm rm thin --yes --wait

# ---- UEFI variables ----
if [ -e /usr/share/OVMF/OVMF_CODE_4M.fd ]; then # the machine stays stopped, so the firmware doesn't run
    create_writer uefi "" --replica h2 && quiet on 3 stop uefi
    cp /usr/share/OVMF/OVMF_VARS_4M.fd "$work/ssd1/vars"
    echo foreign >"$work/ssd2/vars"
    quiet on 3 cluster api vm.set name=uefi "revision=$(machine_field uefi revision 3)" \
        'next={"kernel": null, "append": null, "firmware": "uefi", "firmware_vars": "ssd:vars", "memory": 134217728, "force": true}'
    check "a file that would block the failover is reported in advance" await status_warns "'uefi'.*'vars' already exists" 3
    rm "$work/ssd2/vars"
    check "without it, the variables are replicated" await cmp "$work/ssd1/vars" "$work/ssd2/.replicas/$(machine_field uefi uuid 3)/variables"
    await replica_is uefi exact h2
    mv "$work/ssd1/vars" "$work/vars"
    rm "$work/ssd2/$(machine_field uefi 'description.disks[0].path[4:]' 3)" && kill -HUP "$(ferryd_pid 2)" # forces an update
    require "they're deleted before another update" await eval 'replica_matches uefi && replica_is uefi exact h2'
    invariant "which keeps the replica's copy" cmp "$work/vars" "$work/ssd2/.replicas/$(machine_field uefi uuid 3)/variables"
    quiet on 3 vm rm uefi --yes --wait
fi

# ---- a new witness ----
power_off 3
mv "$work/data3" "$work/old3" && host_boot 3
joins_as_witness() { on 3 cluster join "$(on 1 cluster token --quiet)@$(member_address 1)" --role witness; }
await eval '! on 3 cluster status 2>&1 | grep -q "no active socket"'
says "a reinstalled witness doesn't get a second vote" 1 "*same name*ferry cluster remove*" joins_as_witness
require "it joins once the old one is removed" eval 'await quiet on 1 cluster remove h3 && joins_as_witness'
require "and restores the cluster's tolerance" await eval 'on 1 cluster status | grep -q "tolerates 1 failure"'

# ---- a third host ----
mkdir "$work/ssd4"
facts 4 --host-pool "ssd=$work/ssd4,local" --migration-ports 7200-7200
members=4
network_add 4
ip netns exec "$net-4" socat TCP-LISTEN:7200,fork /dev/null &
squatter=$!
at_exit "kill $squatter 2>/dev/null"
host_boot 4 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
require "a third host joins" await hosts_alive 4 # including the witness
check "a drain only swaps the roles" eval 'quiet on 3 cluster drain h1 --wait && runs_on db h2 && await replica_is db current h1'
power_off 1
check "the replica moves when its host is removed" await quiet on 3 cluster remove h1
check "the status reports that its only port is in use" await status_warns "'db'.*'h4' isn't listening" 3
listeners() { ip netns pids "$net-4" | xargs ps -o etimes=,comm= | awk '$2 == "ferry-replica" && $1 >= 2' | wc -l; }
check "while one worker keeps waiting for that port" await eval '[ "$(listeners)" = 1 ]'
check "and the log says why" await grep -q "cannot receive replicas: .*in use" "$work/log4"
kill "$squatter"
check "the replica then becomes current there" await replica_is db current h4

# Opens more idle connections than the listener can have receivers, and replaces each one that it closes.
ip netns exec "$net-3" prlimit --nofile=2000 /usr/bin/python3 -c '
import select, socket, sys
poll, sockets = select.poll(), {}
while True:
    while len(sockets) < 1100:
        one = socket.create_connection(("10.77.0.4", 7200))
        sockets[one.fileno()] = one
        poll.register(one, select.POLLIN)
    print("flooded", flush=True)
    for fd, _ in poll.poll()[:1]:
        poll.unregister(fd)
        sockets.pop(fd).close()
' >"$work/flood" &
flood=$!
at_exit "kill $flood 2>/dev/null"
require "a stranger floods the replica's port" await grep -q flooded "$work/flood"
check "which doesn't hold up the replica" eval 'quiet on 3 stop db && await replica_is db exact h4'
kill "$flood"
invariant "no machine ran twice" check_traces
finish
