#!/bin/sh
# test: check kvm namespaces
# A machine reports storage that fails or hangs, and can be restarted after a remount.
. tests/lib/machine.sh
[ -w /dev/fuse ] || skip_all "storage outages" "no permission to open /dev/fuse"
mkdir "$work/real" "$work/fails" "$work/hangs" "$work/slow" "$work/copied" "$work/copy"

serve() { # DIRECTORY [OPTION]
    env -u LD_PRELOAD bindfs -f ${2:+"$2"} "$work/real" "$work/$1" &
    server=$!
    at_exit "kill -KILL $server 2>/dev/null; umount -l $work/$1 2>/dev/null"
    await mountpoint -q "$work/$1"
}
has_logged() { ferry logs "$1" | grep -q "$2"; }
boot() { # NAME [OPTION...]
    local name=$1
    shift
    run "$name" disks --on-panic pause --disk "$work/$name/$name.raw,size=1M" "$@" && await has_logged "$name" "disks ready"
}
guest_does() { echo "tag=1 $2" | socat - "UNIX-CONNECT:$FERRY_RUNTIME_DIR/$1/console.sock" >/dev/null; }
guest_writes() { guest_does "$1" "do=write disk=disk0 at=8 count=8 value=7"; }
ps_shows() { timeout 60 ferry ps | grep -q "$1"; }

serve slow --write-rate=200k
slow_server=$server
require "a guest keeps a slow server's queue full" run slow "blk mode=bench op=write block=64k depth=64 size=8M seconds=1000" \
    --disk "$work/slow/slow.raw,size=8M"
serve fails
require "a machine has its disk on a file server" boot fails
failing_server=$server
serve hangs
echo unused >"$work/initrd"
require "another one uses a second server" boot hangs --initrd "$work/initrd"
rm "$work/initrd" # like a dump's temporary file, this must not make `ferry ps` access the disk
require "so does a third" run crashes disks --disk "$work/hangs/crashes.raw,size=1M"
await has_logged crashes "disks ready"
require "and a fourth" run resets disks --disk "$work/hangs/resets.raw,size=1M" --on-panic reset
await has_logged resets "disks ready"
ferry run --name timed --kernel "$GUEST" --append test=disks --memory 32M --disk "$work/hangs/timed.raw,size=1M" --timeout 8s \
    </dev/null >"$work/timed.log" 2>&1 &
timed=$!
await grep "disks ready" "$work/timed.log"
kill -KILL "$failing_server"
kill -STOP "$server"
guest_writes fails
for name in hangs crashes resets timed; do guest_does $name "do=submit disk=disk0"; done
sleep 1 # a request only counts as stalled after a moment
guest_does crashes do=panic
guest_does resets do=panic
ferry pause hangs >/dev/null 2>&1 &
early_pause=$!
check "ps reports failed writes with their cause" await ps_shows "^fails .*disk0 is failing: ."
check "and a hanging write" await ps_shows "^hangs .*disk0 is hanging"
check "but not slow storage" eval 'ps_shows "^slow .*running" && not ps_shows "^slow .*hanging"'
kill -KILL "$slow_server"
ferry kill slow >/dev/null 2>&1
says "info reports the hang too" 0 "*disk0 is hanging*" timeout 60 ferry info hangs
says "and why reports the failure" 0 "*disk0 is failing*" ferry why fails
check "a pause early in the outage has failed" not wait $early_pause
says "a pause is rejected instead of blocking the machine" 1 "*storage for disk0 isn't responding*" timeout 60 ferry pause hangs
says "so is a reset" 1 "*storage for disk0 isn't responding*" timeout 60 ferry reset hangs
sleep 21 # a snapshot is more patient, because it may only be waiting for a long flush
says "and a snapshot" 1 "*storage for disk0 isn't responding*" timeout 60 ferry snapshot hangs --file "$work/stuck"
guest_does hangs do=panic
require "the guest panics" await eval 'ferry logs --vmm hangs | grep -q panicked'
check "and can still be dumped" timeout 60 ferry dump hangs "$work/core"
check "so can a guest that panicked as the outage began, with the default policy" timeout 60 ferry dump crashes "$work/early"
says "a machine can't be resumed after such a panic" 1 "*cannot resume a guest that has stopped*storage for disk0*" ferry resume hangs
invariant "its vCPUs stay stopped" test "$(ferry logs hangs | grep -c " done")" = 1
kill -CONT "$server"
check "the machine is paused once its write completes" await is_state hangs paused
check "and the one with the default policy stops" await is_state crashes ended
boots() { [ "$(ferry logs resets | grep -c "disks ready")" = "$1" ]; }
check "the postponed reset takes place" await boots 2
wait $timed
check "a run that timed out during the outage exits with its usual status" test $? = 124
check "the report clears when the storage responds" await not ps_shows hanging

umount -l "$work/fails"
touch -d yesterday "$work/real/fails.raw"
serve fails
says "a restart rejects an older version of the disk" 1 "*moved*while in use*" ferry restart fails --timeout 0
touch "$work/fails/fails.raw"
says "a restart accepts the remounted disk" 0 "warning: 'fails'*was killed*" ferry restart fails --timeout 0
await has_logged fails "disks ready"
guest_writes fails
check "the guest can write again" await has_logged fails "tag=1 errors=0"

# The first files on two new tmpfs mounts have the same inode number.
mount -t tmpfs none "$work/copied" && mount -t tmpfs none "$work/copy"
at_exit "umount -l $work/copied $work/copy"
truncate -s 1M "$work/copied/copied.raw"
require "a machine has its disk on a tmpfs" boot copied
cp -p "$work/copied/copied.raw" "$work/copy"
umount -l "$work/copied" && mount --bind "$work/copy" "$work/copied"
says "a restart rejects a copy that was mounted in its place" 1 "*moved*while in use*" ferry restart copied --timeout 0
finish
