#!/bin/sh
# test: check kvm namespaces leases
# A replica that can't catch up because its pool is too small is reported, and recovers once there is space.
# Then the machine's own drive fails, and so does the drive of a base image.
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
lease_seconds=8 lease_times="--lease 8s --deadline 7s --stop 500ms --renew 400ms" # long enough for a busy computer
mount -t tmpfs -o size=64m small "$work/ssd1" || skip_all "the whole script" "no permission to mount"
at_exit "umount -l $work/ssd1"
truncate -s 128M "$work/drive"
has_drive=false
mkfs.ext4 -q "$work/drive" && mount -o loop "$work/drive" "$work/ssd2" && has_drive=true && at_exit "umount -l $work/ssd2"
truncate -s 32M "$work/base-drive"
for i in 1 2; do mkdir "$work/bases$i" && echo "--host-pool bases=$work/bases$i,local" >>"$work/facts$i"; done
if $has_drive; then
    mkfs.ext4 -q "$work/base-drive" && mount -o loop "$work/base-drive" "$work/bases1" && at_exit "umount -l $work/bases1"
fi
cp "$shared/testguest.elf" "$work/ssd1"
require "two hosts and a witness form a cluster" replica_hosts_start
has_written() { on 3 vm logs db | grep "wrote=$1"; }

require "a guest fills its disks" eval 'create_writer db "pause_us=300 flush=0 count=4000" --replica h2 &&
    await has_written 4000 && await replica_is db current h2'
require "and rewrites them while its first host is down" eval 'quiet on 1 cluster shutdown && power_off 1 && await has_written 8000'

# The changes don't fit in the log, and the slow link lets each attempt report some progress before it fails.
cat /dev/zero >"$work/ssd1/filler" 2>/dev/null
truncate -s -12M "$work/ssd1/filler"
ip netns exec "$net-2" tc qdisc replace dev eth0 root tbf rate 30mbit burst 64k latency 100ms ||
    skip_all "the whole script" "cannot limit a link's rate"
host_boot 1
check "a whole-disk copy that keeps failing partway is reported" await status_warns "'db'.*pool is full" 3
rm "$work/ssd1/filler"
check "and completes once there is space" await replica_is db current h1
invariant "with the same contents" eval 'quiet on 3 stop db && await replica_is db exact h1 && replica_matches db'

fail_drive() { # FS_IOC_SHUTDOWN
    mountpoint -q "$1" && python3 -c 'import fcntl, os, sys; fcntl.ioctl(os.open(sys.argv[1], 0), 0x8004587D, b"\2\0\0\0")' "$1"
}
shrink_drive() { # FILE. A concurrent write can extend the file again
    device=$(losetup -nO NAME -j "$1") && truncate -s 4K "$1" && losetup -c "$device" &&
        [ "$(blockdev --getsize64 "$device")" = 4096 ]
}
has_passed() { [ "$(records_field thin wrote wrote)" -gt "$1" ]; }
replica_matches_overlay() {
    python3 -c 'import sys
base, overlay, replica = (open(path, "rb") for path in sys.argv[1:])
while below := base.read(4096):
    above = overlay.read(4096)
    is_record = any(above[:8]) and above[:8] == above[-8:]
    assert replica.read(4096) == (above if is_record else below)' "$work/base.img" "$work/ssd1/thin.img" "$work/ssd2/thin.img"
}
if $has_drive; then
    # Only the padding is random, so the guest sees no records in these blocks.
    python3 -c 'import os; os.write(1, b"".join(bytes(16) + os.urandom(4072) + bytes(8) for _ in range(2560)))' >"$work/base.img"
    cp "$work/base.img" "$work/bases1" && head -c 1M /dev/urandom >"$work/bases1/cd.iso"
    require "a guest writes to an overlay" eval 'quiet on 1 vm create thin --wait --kernel "$guest" --append "test=records pause_us=20000" \
        --memory 32M --disk ssd:thin.img,base=bases:base.img --disk ssd:10M --disk bases:cd.iso,ro --replica h2 && await replica_is thin current h2'
    require "the base's drive returns errors, but its files are still cached" eval 'sync -f "$work/bases1" &&
        await shrink_drive "$work/base-drive"'
    says "the replica can't be turned off" 1 "*only copy*cannot read*base.img*" on 3 set thin --replica off
    require "the drive with its base and its ISO fails" fail_drive "$work/bases1"
    check "which the status reports" await status_warns "'thin'.*base images is missing, modified or unreadable.*--from-replica" 3
    written=$(($(records_field thin wrote wrote) + 50))
    require "the guest keeps writing" await has_passed $written
    check "and its replica receives the writes" eval 'quiet on 3 pause thin && await replica_matches_overlay'
    says "so the replica is still protected" 1 "*only copy*--from-replica*" on 3 set thin --replica off
    require "the guest writes more and shuts down" eval 'quiet on 3 resume thin && await has_passed $((written + 300)) &&
        quiet on 3 stop thin && await replica_is thin exact h2'
    written=$(records_field thin wrote wrote)
    invariant "its replica has both the overlay's blocks and the base's" replica_matches_overlay
    invariant "so the machine recovers with every write" eval 'quiet on 3 start thin --from-replica --yes && await found_records thin $written'
    quiet on 3 kill thin && quiet on 3 vm delete thin --wait --yes

    require "a stopped machine has its replica on the same drive" eval 'quiet on 1 vm create cold --wait --kernel "$guest" \
        --append test=idle --memory 32M --disk ssd:1M --replica h2 && quiet on 3 kill cold && await replica_is cold exact h2'
    quiet on 3 snapshot db early
    require "its drive fails while it runs" eval 'quiet on 3 start db && await replica_is db current h1 && fail_drive "$work/ssd2"'
    check "the status suggests the replica" await status_warns "'db'.*drive has failed.*--from-replica" 3
    check "its snapshots aren't reported as gone" eval 'on 3 snapshot ls db 2>&1 | grep "cannot list snapshots\|snapshot verify db early"'
    quiet on 3 kill db # fails if the guest has already given up
    invariant "which recovers the machine" eval 'quiet on 3 start db --from-replica --yes && runs_on db h1 && await found_records db 8000'
    ferryd_kill 2 && ferryd_start 2 # otherwise it only checks its pools once a minute
    check "the other machine's replica no longer counts as in sync" await replica_is cold behind h2
else
    skip "a failed drive" "no loop devices"
fi
finish
