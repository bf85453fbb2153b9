#!/bin/sh
# test: check kvm namespaces leases
# Pools that are full, read-only, given to another owner, or missing in ferryd's options, and restores that are
# interrupted. Machines keep their data and their failover, and the status and a drain say what is wrong.
security='' failure_points=yes
. tests/lib/hosts.sh

mkdir "$work/all" "$work/own1" "$work/own2" "$work/own3"
mount -t tmpfs -o size=8m none "$work/all" || skip_all "mishaps of pools" "no tmpfs can be mounted"
at_exit 'umount -l "$work/all"'
pools() { facts "$1" --host-pool "all=$work/all" --host-pool "own=$work/own$1,local" --host-label "rack=$1"; }
for i in 1 2 3; do pools "$i"; done
require "three hosts form a cluster" hosts_start 3

create() { # NAME HOST DISK
    quiet on 1 vm create "$1" --wait --kernel "$guest" --append test=idle --memory 32M --host "$2" --disk "$3" &&
        quiet on 1 vm set "$1" --any-host
}
restart_ferryd() { ferryd_kill "$1" && ferryd_start "$1"; } # which examines the pools immediately
has_deadline() { machine_runs_with "$1" ".deadline == $2"; }

# ---- a full pool, with another mode ----
require "a machine has a disk in the shared pool" create web h2 all:1M
require "and so has a second one" create db h3 all:1M
check "each has its deadline as soon as it may run on any host" eval 'has_deadline db true && has_deadline web true'
says "a binding to another host warns that the machine has to migrate" 0 "*must run on 'h1'*ferry migrate web*" on 1 set web --host h1
quiet on 1 vm set web --host h2
await has_deadline web false
ferryd_stop 2
says "a change that the machine's host doesn't confirm says so" 0 "*'web' is not protected*hasn't yet confirmed*" on 1 vm set web --any-host
ferryd_continue 2
await has_deadline web true
cat /dev/zero >"$work/all/filler" 2>/dev/null
check "a machine migrates while the pool is full" quiet on 1 migrate web h1
check "and runs there" machine_runs_off web h2 1
if [ "$(stat -c %W "$work/all/.ferry-storage")" != 0 ]; then # else the hosts would have to prove the pool again
    chmod -R u+r "$work/all"
fi
power_off 3
has_reason() { # the status is 0, or has a warning
    on 1 cluster status >"$work/status" || grep -q "^warning" "$work/status" || cp "$work/status" "$work/no_reason"
    grep -q "it lost its lease" "$work/status"
}
await has_reason
check "the status says at each moment why it isn't 0" test ! -e "$work/no_reason"
check "the other machine fails over in the full pool, just after a chmod" await machine_runs_off db h3 1
rm "$work/all/filler"
host_boot 3
await hosts_alive 3
on 1 rm --force --yes web db >/dev/null 2>&1

# ---- a guest that can't resume, because its process can't write the disk's epoch ----
require "a machine with a deadline fits only one host" quiet on 1 vm create mail --wait --kernel "$guest" --append test=idle \
    --memory 32M --host-label rack=2 --disk all:1M
await has_deadline mail true
process=$(pgrep -of "/ferry-machine $(machine_field mail uuid) ")
id_of() { awk -v key="$1:" '$1 == key { print $2 }' "/proc/$process/status"; }
limit_files() { setpriv --reuid "$(id_of Uid)" --regid "$(id_of Gid)" --keep-groups prlimit --pid "$process" "--fsize=$1:"; }
require "its process can write no file" limit_files 0
daemons_stop 2
await status_warns "'mail' is stuck: it isn't assigned to a host"
daemons_continue 2
check "it returns to its host, and the status says why it stays paused" await status_warns "'mail'.*cannot resume.* write '"
limit_files unlimited
check "it resumes when it can write" await machine_is mail running
check "in the same process" kill -0 "$process"
on 1 rm --force --yes mail >/dev/null 2>&1

# ---- interrupted restores ----
require "a machine has a local disk" create files h2 own:4M
disk=$work/own2/$(machine_field files 'description.disks[0].path[4:]')
quiet on 1 kill files
head -c 4M /dev/urandom | tee "$work/saved" >"$disk"
require "and a snapshot" eval 'quiet on 1 start files && quiet on 1 snapshot files first'
has_copy() { set -- "$disk".restored* && [ -e "$1" ]; }
worker_is_stopped() { worker=$(pgrep -P "$(ferryd_pid 2)" -f " make$") && grep -q '^State:.T' "/proc/$worker/status"; }
worker_was_signaled() { ! grep -qs '^ShdPnd:.0*$' "/proc/$worker/status"; }
# Starts a restore whose worker stops between copying the disk and committing.
hold_restore() {
    await machine_is files running || return
    printf changed | dd of="$disk" conv=notrunc 2>/dev/null
    echo restore-copied:stop >"$work/point2"
    on 1 restore files first --yes >"$work/restore" 2>&1 &
    client=$!
    await worker_is_stopped && has_copy
}
require "a restore is under way" hold_restore
restart_ferryd 2
check "it succeeds although ferryd is killed" wait "$client"
invariant "the disk is that of the snapshot" cmp "$disk" "$work/saved"
check "and no copy is left" not has_copy
require "another restore is under way" hold_restore
quiet on 1 kill files &
killer=$!
await worker_was_signaled
kill -CONT "$worker" 2>/dev/null
check "a kill cancels it" wait "$killer"
check "the restore fails" not wait "$client"
check "and removes its copy" await not has_copy
check "the machine starts again" quiet on 1 start files
require "a restore has passed its trial start" hold_restore
state=$(echo "$disk".ferry-*/snapshots/first/state)
cp "$state" "$work/state" && truncate -s 16 "$state"
kill -CONT "$worker"
check "but then its memory can't be loaded" not wait "$client"
says "and the error says why" 0 "*cannot restore 'files': *the snapshot is truncated*" cat "$work/restore"
cp "$work/state" "$state"
check "the machine can still boot" quiet on 1 start files
require "a last restore is under way" hold_restore
power_off 2
quiet on 1 stop files --no-wait
wait "$client"
host_boot 2
await machine_is files stopped
require "it was cancelled while its host was down, and has left its copy" has_copy
check "the next start removes that copy" eval 'quiet on 1 start files && not has_copy'

# ---- ferryd without the local pool ----
facts 2 --host-pool "all=$work/all"
restart_ferryd 2
check "the status names a machine whose pool is missing" await status_warns "'files' is stuck.*local pool that is missing"
says "and promises no failover" 3 "*if h2 fails, failover isn't possible for: files*" on 1 cluster status
check "the machine gets no deadline" await has_deadline files false
pools 2
restart_ferryd 2
check "with the pool, the warning is gone" await eval 'quiet on 1 cluster status'

# ---- drains of hosts that can't be asked ----
ferryd_kill 2
await status_warns "'files' is in an unknown state"
says "a drain says why it waits for an unmanaged host" 1 "*files: cannot migrate yet: ferryd on host*" \
    on 1 cluster drain h2 --timeout 2s
power_off 2
await machine_is files lost
says "and fails for a lost machine" 1 "*files: *declare-dead*can't be migrated*" on 1 cluster drain h2 --wait
on 1 cluster undrain h2

# ---- a pool that has become read-only ----
nsenter --target "$(cat "$work/init3")" --mount mount -o remount,bind,ro "$work/all"
restart_ferryd 3
check "a pool that has become read-only makes its host degraded" await status_warns "'h3'.*degraded.*: all"
check "no machine ran twice" check_traces
finish
