#!/bin/sh
# test[amd]: soak lab limit=1800 -- amd
# test[intel]: soak lab limit=1800 -- intel
# ferry runs its test guest inside a machine that is migrated, snapshotted, restored and reset.
# Losing the nested state only matters if a vCPU stops inside the inner guest, so each step repeats until one has.
if [ -z "$LAB_HOST" ]; then
    . tests/lib/test.sh
    pack() (
        set -e
        scripts/linux-guest
        mkdir -p "$work/root/inner"
        for library in $(ldd build/ferry | grep -o '/[^ ]*'); do install -D "$library" "$work/root$library"; done
        install -s build/ferry build/ferry-machine "$work/root/inner"
        cp build/guest/testguest.elf "$work/root/inner"
        for module in irqbypass ccp kvm "kvm-$1"; do
            find build/linux/kernel/ -name "$module.ko" -exec cp {} "$work/root/inner" \;
        done
        (cd "$work/root" && find . | cpio --create --format=newc --owner=0:0 --quiet) >"$work/initrd"
        gzip -dc build/linux/initramfs.cpio.gz >>"$work/initrd"
    )
    require "an initramfs with ferry and KVM" pack "$1"
    host=--vendor=intel
    [ "$1" = intel ] || host=--cpus=1
    subtests scripts/lab "$host" --file "$work/initrd:/nested.cpio" -- "$0" "$1"
    finish
fi
. tests/lib/intel.sh
kernel=build/linux/vmlinux
[ "$1" = intel ] || kernel=build/linux/vmlinuz await_seconds=400

script=$(base64 <<END | tr -d '\n'
cd /inner
for module in irqbypass ccp kvm kvm-$1; do [ ! -e \$module.ko ] || insmod \$module.ko; done
./ferry run testguest.elf --name first --memory 16M --append 'test=pattern size=256K check=1' </dev/null &
until [ -e /sys/devices/system/cpu/cpu1/online ]; do sleep 5; done
./ferry kill first
echo 1 >/sys/devices/system/cpu/cpu1/online
taskset 2 ./ferry run testguest.elf --name late --memory 16M --append test=hello </dev/null && echo 'late vCPU works'
END
)
count() { grep -c "$1" "$work/$here/outer/$2"; } # PATTERN FILE
exceeds() { [ "$(count "$1" console.log)" -gt "$2" ]; }
settled() { exceeds "$@" || [ ! -S "$work/$here/outer/control.sock" ]; }
# prints PATTERN N: the console shows the pattern N more times, before the machine stops.
prints() {
    local least=$(($(count "$1" console.log) + $2 - 1))
    await settled "$1" $least && exceeds "$1" $least && return
    tail -n 30 "$work/$here/outer/console.log" "$work/$here/outer/log"
    return 1
}
inner_guest_runs() { prints 'pattern passes=' 2; }

migrate_inside() {
    local before after
    for _ in $(seq 30); do
        before=$(count 'inside an inner guest' log)
        receive "$(other $here)"
        at $here ferry migrate outer "$place" --downtime 5s || return
        after=$(count 'inside an inner guest' log)
        here=$(other $here)
        inner_guest_runs || return
        [ "$after" = "$before" ] || return 0
    done
    return 1
}

# Leaves the machine paused.
snapshot_inside() {
    local before
    before=$(count 'inside an inner guest' log)
    for attempt in $(seq 10 99); do
        sleep "0.${attempt}3" # otherwise, each pause can hit the same phase of the outer guest's timer
        at $here ferry pause outer && at $here ferry snapshot outer "$work/snapshot" || return
        [ "$(count 'inside an inner guest' log)" = "$before" ] || return 0
        rm "$work/snapshot"
        at $here ferry resume outer && inner_guest_runs || return
    done
    return 1
}

here=a
require "a machine starts with --nested" at a ferry run $kernel --name outer --detach --nested --memory 192M \
    --max-cpus 2 --initrd /nested.cpio --append "console=ttyS0 quiet cryptomgr.notests ferry.mode=cmd64=$script \
initcall_blacklist=ftrace_check_for_weak_functions,tracer_init_tracefs,trace_eval_init"
require "ferry runs its test guest inside" inner_guest_runs
require "the inner guest survives a migration that interrupts it" migrate_inside
require "a snapshot interrupts the inner guest" snapshot_inside
says "a dump finds the outer kernel at that point" 0 '*"vmcoreinfo":*true*' at $here ferry dump outer "$work/core" --format json
rm -f "$work/core"
require "the machine is reset at that point" at $here ferry reset outer
at $here ferry resume outer >/dev/null
check "it boots and starts a new inner guest" prints 'pattern ready' 1
end_machine $here outer
here=c
require "the snapshot is restored" at c ferry restore --detach "$work/snapshot"
at c ferry resume outer >/dev/null
check "its inner guest continues" inner_guest_runs
at c ask outer '{"id":1,"method":"resize","params":{"cpus":2}}' >/dev/null
await settled 'late vCPU works' 0
check "a vCPU that is added later can run inner guests too" shows c outer 'late vCPU works' || console c outer | tail
check "the host's kernel is quiet" kernel_is_quiet
finish
