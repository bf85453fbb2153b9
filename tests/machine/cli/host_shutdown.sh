#!/bin/sh
# test: quick kvm network
# shellcheck disable=SC2046,SC2086 # lists of process IDs
# What a host's shutdown and boot do to machines, without systemd. tests/linux/ordinary_host.sh has the real thing.
. tests/lib/machine.sh
pid_of() { ferry ps --format json | jq --arg name "$1" '.[] | select(.name == $name) | .pid'; }
has_logged() { ferry logs "$1" | grep -q "$2"; }
# Helpers name their machine, and other people's programs are their descendants.
family() { for member; do echo "$member"; family $(pgrep -P "$member"); done; }
helpers_of() { family $(pgrep -f -- "--helper-of $1\$"); }
supervisors() { for process in $(pgrep -x ferry-keeper); do grep -qs "$work" "/proc/$process/environ" && echo "$process"; done; }
is_alive() { grep -qs '^State:.[^Z]' "/proc/$1/status"; }
all_alive() { for process; do is_alive "$process" || return; done; }
none_alive() { for process; do ! is_alive "$process" || return; done; }

# ---- SIGTERM for all processes of a machine ----
ip link set lo up
qemu-img create -q -f qcow2 "$work/disk.qcow2" 8M
mkdir "$work/folder"
require "a guest that ignores its power button" run slow "blk mode=loop seconds=0" --disk "$work/disk.qcow2" --net user \
    --share "$work/folder"
rounds() { ferry logs slow | grep -c 'blk loop requests='; }
has_rounds() { [ "$(rounds)" -ge "$1" ]; }
check "writes" await has_rounds 1
machine=$(pid_of slow) helpers=$(helpers_of "$(pid_of slow)")
says "with helpers" 0 "*qemu-nbd*" ps -o comm= -p "$(echo $helpers | tr ' ' ,)"
kill -TERM "$machine" $helpers
kill -HUP "$machine" $helpers
kill -INT $helpers
check "it still writes after the signals" await has_rounds $(($(rounds) + 2))
check "all helpers have survived" all_alive $helpers
kill -KILL "$machine"
check "they end with the machine" await none_alive $helpers

require "a machine with a restart policy" run always power --restart always
check "waits for its power button" await has_logged always "power ready"
supervisor=$(supervisors)
ferry pause always >/dev/null
kill -TERM $supervisor "$(pid_of always)"
check "SIGTERM ends its supervisor" await none_alive $supervisor
check "after the paused guest has shut down" has_logged always "power presses=1"
check "which isn't restarted" is_state always ended
ferry rm always slow >/dev/null

# ---- one machine doesn't use up the time of another ----
require "a guest that never shuts down" run deaf "power presses=1000"
require "and one that misses the first press, as during its boot" run early "power presses=2"
for name in deaf early; do await has_logged $name "power ready"; done
stop_all() { ferry stop --at-shutdown --timeout 9s | sort; }
says "the host's shutdown kills only the first" 0 "deaf: killed?early: stopped" stop_all
ferry rm deaf early >/dev/null

run_stuck() { (export PATH="$DEFECTS:$PATH" FERRY_FAILURE_POINT=machine-stopped:stop && run stuck idle --restart always); }
require "a machine with a restart policy hangs when it's killed" run_stuck
supervisor=$(supervisors)
says "the host's shutdown sends it SIGKILL" 0 "*wasn't responding*" ferry stop --at-shutdown --timeout 0
check "and it isn't restarted" eval 'await none_alive $supervisor && not is_state stuck running'
says "and its status mentions the stop" 0 "*asked to stop*" ferry ps -a --format json
ferry rm --force --yes stuck >/dev/null

require "a guest with a restart policy is waiting for commands" run crashing disks --restart always
await has_logged crashing "disks ready"
supervisor=$(supervisors)
ferry stop --at-shutdown >/dev/null &
await test -e "$FERRY_RUNTIME_DIR/crashing/restart" # the command is holding the supervisor back
echo do=panic | socat - "UNIX-CONNECT:$FERRY_RUNTIME_DIR/crashing/console.sock" >/dev/null
check "it panics during the host's shutdown" wait $!
check "and isn't restarted either" eval 'await none_alive $supervisor && not is_state crashing running'
ferry rm --force --yes crashing >/dev/null

# ---- a lost login ----
require "a guest that is slow to shut down" run remote "power presses=2"
await has_logged remote "power ready"
machine=$(pid_of remote)
ferry restart remote >/dev/null &
await has_logged remote "power presses=1"
kill -HUP $!
check "a restart outlasts its terminal" wait $!
check "and has started the machine" test "$(pid_of remote)" -ne "$machine"
ferry rm --force --yes remote >/dev/null

# ---- the target of a migration shuts down ----
require "a machine" run moving power
at_target() { FERRY_DATA_DIR=$work/far ferry "$@" --runtime-dir "$work/target"; }
at_target receive --listen tcp://127.0.0.1:7000 --insecure --detach >/dev/null 2>&1
ferry migrate moving tcp://127.0.0.1:7000 --bandwidth 4K --downtime 1ms >"$work/migration" 2>&1 &
await grep -q "copying" "$work/migration"
check "its target shuts down during the migration" at_target stop --at-shutdown
check "which fails" not wait $!
check "and the guest runs on" is_state moving running
ferry rm --force --yes moving >/dev/null

# ---- an unexpected shutdown counts as a crash, even after a migration ----
press() { ask "$1" "{\"id\": 1, \"method\": \"power-button\", \"params\": {\"reason\": \"$2\"}}" >/dev/null; }
was_restarted() { is_state "$1" running && ferry logs --previous "$1" 2>/dev/null | grep -q "power presses="; }
require "a machine restarts on failure" run signaled power --restart on-failure
await has_logged signaled "power ready"
kill -TERM "$(pid_of signaled)"
check "and after SIGTERM" await was_restarted signaled
ferry rm --force --yes signaled >/dev/null

require "a guest is slow to shut down" run late "power presses=2" --restart on-failure
await has_logged late "power ready"
press late host-shutdown
await has_logged late "power presses=1"
ferry inspect late >"$work/late.json"
at_target receive --listen tcp://127.0.0.1:7001 --config "$work/late.json" --insecure --detach >/dev/null 2>&1
check "it migrates while its host shuts down" ferry migrate late tcp://127.0.0.1:7001
restarts_on_target() (
    export FERRY_DATA_DIR="$work/far" FERRY_RUNTIME_DIR="$work/target"
    press late client && await was_restarted late
)
check "the target restarts it after the shutdown" restarts_on_target
at_target rm --force --yes late >/dev/null
ferry rm --force --yes late >/dev/null

# ---- a backup holds a stopped machine at boot ----
require "a machine" run held power --restart always
ferry kill held >/dev/null
says "can't start while another command holds it" 1 "*keep trying to start 'held'*" \
    flock --close "$FERRY_RUNTIME_DIR/.machines/held/migration" ferry start --at-boot
check "but does so afterwards" await is_state held running
ferry rm --force --yes held >/dev/null

# ---- the service ----
mkdir "$work/storage"
for name in absent late; do
    require "a machine on other storage" run $name power --restart on-boot --disk "$work/storage/$name,size=1M"
done
require "and another one" run prompt power --restart on-boot
for name in absent late prompt; do await has_logged $name "power ready"; done
ferry pause prompt >/dev/null
check "the host shuts down" ferry stop --at-shutdown
check "a paused guest has shut down, too" has_logged prompt "power presses=1"
mv "$work/storage" "$work/unmounted"
says "at boot, two machines can't start" 1 "*keep trying to start 'late'*" ferry start --at-boot
check "they don't hold up the third" is_state prompt running
explains() { ferry ps -a | grep "late failed to start: .*storage/late"; }
check "ps says why" await explains
check "the user gives one up" await ferry stop absent
mv "$work/unmounted" "$work/storage"
check "the other starts when its storage has come" await is_state late running
no_attempts() { for process in $(pgrep -f "start --at-boot"); do
    ! grep -qs "$work" "/proc/$process/environ" || grep -q ferry-machine "/proc/$process/cmdline" || return
done; }
check "the attempts end" await no_attempts
check "without the machine that was given up" is_state absent ended
mv "$work/storage" "$work/unmounted"
says "another boot" 1 "*keep trying to start 'absent'*" ferry start --at-boot
cancels() { ferry stop --at-shutdown && no_attempts; }
check "the host's shutdown cancels the attempts" await cancels

# ---- doctor ----
mkdir "$work/old"
cp "$build/ferry" "$build/ferry-machine" "$work/old"
require "a machine" "$work/old/ferry" run "$GUEST" --name old --detach --append test=power --memory 32M
rm "$work/old/ferry-machine"
says "whose program was replaced is marked, unlike the others" 0 '\["old"]' \
    sh -c 'ferry ps --format json | jq -c "map(select(.outdated).name)"'
says "doctor names it, and tries the helpers" 0 "*ok *default network*ok *qcow2 disks*ok *shared folders*'old' is still running an old binary*" \
    ferry doctor
for program in /usr/bin/qemu-nbd /usr/libexec/virtiofsd /usr/lib/virtiofsd /usr/lib/qemu/virtiofsd; do
    [ ! -e $program ] || mount --bind /bin/false $program
done
says "and notices those that don't work" 0 "*warning *qcow2 disks *qemu-nbd*warning *shared folders *virtiofsd*" ferry doctor

# ---- AppArmor restricts user namespaces, but has exempted ferry ----
mkdir -p "$work/kernel/random"
for file in random/boot_id cap_last_cap osrelease; do cat /proc/sys/kernel/$file >"$work/kernel/$file"; done
echo 1 >"$work/kernel/apparmor_restrict_unprivileged_userns"
mount --bind "$work/kernel" /proc/sys/kernel
namespaces() { unshare --map-user 1000 --map-group 1000 ferry doctor --runtime-dir "$work/user" | grep namespaces; }
says "a user gets namespaces" 0 "ok *" namespaces
finish
