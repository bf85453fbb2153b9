#!/bin/sh
# test: quick kvm namespaces
# A host without space for a disk: the machine is paused and says so, loses nothing, and continues by itself.
. tests/lib/machine.sh

small=$work/small
mkdir "$small"
if ! mount -t tmpfs -o size=1M,mode=755 none "$small" 2>/dev/null; then
    skip_all "a host without space" "no right to mount"
fi
at_exit 'umount -l "$small"'
truncate -s 4M "$small/disk" "$work/base"

# In a user namespace, the kernel refuses the current options, which mount would pass again.
resize() { mount --options-mode ignore -o "remount,size=$1" "$small"; }
# A file's space is free only when the machine's processes have closed it.
make_small() { ferry wait "$1" >/dev/null; rm "$small"/* && await resize 1M; } # MACHINE
passed() { ferry logs "$1" | grep -q 'test=blk .*result=pass'; }

# The guest writes 2 MiB, flushes, and compares them.
run one "blk size=2M" --disk "$small/disk" >/dev/null </dev/null
check "a machine is paused when its host has no space for a disk" await is_state one paused
says "ferry ps says why" 0 "*paused (out of disk space)*" ferry ps
says "ferry why names the disk" 0 "*no space left for disk '$small/disk'*" ferry why one
says "it can't be resumed yet" 1 "*no space left for disk*" ferry resume one
says "nor restarted, which would lose its writes" 1 "*waiting for disk space*" ferry restart one
says "nor saved" 1 "*no space left for disk*" ferry snapshot one "$work/snapshot"
check "but its memory can be dumped" ferry dump one "$work/vmcore"
says "though not to the full file system" 1 "*cannot dump 'one'*No space left*" ferry dump one "$small/vmcore"
check "where nothing is left behind" test -z "$(find "$small" -name 'vmcore*')"
check "the log has it once" [ "$(ferry logs --vmm one | grep -c 'machine paused: no space left')" = 1 ]
resize 8M
check "with space it continues by itself, and the guest has lost nothing" await passed one

# A disk with a base also needs space for its map. A user's pause lasts until the user ends it.
make_small one
run two "blk size=2M" --disk "$small/disk,base=$work/base" >/dev/null </dev/null
check "the same for a disk with a base" await is_state two paused
check "a user pauses it, too" ferry pause two
resize 8M
says "then it isn't why it is paused" 0 "*state: paused*" ferry why two
check "and the user resumes it" ferry resume two
check "with all of its data" await passed two

# A reset drops the writes that wait, as on a computer.
make_small two
truncate -s 4M "$small/disk"
run three "blk size=2M" --disk "$small/disk" >/dev/null </dev/null
check "a third one waits" await is_state three paused
check "it can be reset" ferry reset three
# The machine stays paused until its next attempt to write. Only then does the guest boot, and fill the disk again.
waits_again() { [ "$(ferry logs --vmm three | grep -c "machine paused: no space left")" = 2 ]; }
check "and waits again" await waits_again
says "ferry stop ends it after the timeout" 0 "*couldn't shut down*out of disk space*three*killed*" \
    ferry stop three --timeout 100ms
# A cluster's machine keeps its lease meanwhile.
uuid=6f1c2a10-5d3e-4b6a-9c77-0123456789ab
in_seconds() { echo $(($(sed 's/ .*//; s/\.//; s/$/0000000/' /proc/uptime) + $1 * 1000000000)); }
has_space() { [ "$(stat -f -c %a "$small")" -gt 64 ]; } # for the epoch file, once the last machine's disk is closed
rm "$small"/* && await has_space && truncate -s 4M "$small/disk"
run four "blk size=2M" --disk "$small/disk" --lease "uuid=$uuid,epoch=5,deadline=$(in_seconds 600),new-disks" >/dev/null </dev/null
check "a cluster's machine waits" await is_state four paused
deadline=$(in_seconds 700)
says "its lease is renewed" 0 "*\"state\":\"paused\"*\"deadline_ns\":$deadline*" \
    ask four "{\"method\":\"lease.renew\",\"params\":{\"uuid\":\"$uuid\",\"epoch\":5,\"boot_id\":\"$(cat /proc/sys/kernel/random/boot_id)\",\"deadline_ns\":$deadline}}"
resize 8M
check "and it continues" await passed four
check "no guest had an error" sh -c '! ferry logs one | grep "blk error"; ! ferry logs two | grep "blk error"'
finish
