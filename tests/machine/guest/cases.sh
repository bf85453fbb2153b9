#!/bin/sh
# test[ferry]: check real-kvm network smp cpu boot=migration -- ferry
# test[qemu]: soak lab network short -- qemu
# test[lab]: soak in-lab network smp -- ferry
# Boots the test guest and checks its output: tests/machine/guest/cases.sh qemu (in emulation, on any machine) or
# tests/machine/guest/cases.sh ferry (on /dev/kvm, as in the lab). Prints TAP.
. tests/lib/machine.sh
hypervisor=${1:?qemu or ferry}
# shellcheck source=/dev/null
. "tests/machine/guest/$hypervisor.sh"

# guest_passed STATUS: shows the guest's output, which is in $work/out, unless the status is 0.
guest_passed() { [ "$1" -eq 0 ] || { tail -n 30 "$work/out" && return 1; }; }

# expect NAME PATTERN STATUS 'COMMAND LINE' [OPTION...]: boots and wants a line that matches and the exit status.
expect() {
    name=$1 pattern=$2 wanted=$3
    shift 3
    guest "$@" >"$work/out" 2>&1 </dev/null
    status=$?
    [ "$status" -eq "$wanted" ] || echo "(exit status $status, expected $wanted)" >>"$work/out"
    [ "$status" -eq "$wanted" ] && grep -Eq "$pattern" "$work/out"
    check "$name" guest_passed $?
}

# The exit status of a guest that passes is 1 and of one that fails 3: (status << 1) | 1, by the debug-exit port.
for cpus in 1 2 8; do
    CPUS=$cpus expect "hello with $cpus vCPUs" "^ferry-guest: test=hello .* cpus=$cpus .*result=pass" 1 "test=hello"
done
expect "command line with quotes" 'command_line="test=hello a=\\?"b c\\?""' 1 'test=hello a="b c"'
expect "an unknown test fails" "test=nonsense unknown result=fail" 3 "test=nonsense"
expect "power-off by ACPI" "test=hello .*result=pass" 0 "test=hello exit=s5" no-debug-exit
expect "an exception is reported" "exception vector=6 .*result=fail" 3 "test=crash mode=exception"
expect "ROM can't be written" "test=crash result=pass" 1 "test=crash mode=rom"
CPUS=2 expect "idle" "idle beat=2 .*" 1 "test=idle seconds=2"
CPUS=2 expect "spin" "test=spin cpus=2 .*result=pass" 1 "test=spin seconds=1"
CPUS=2 expect "pattern holds" "test=pattern cpus=2 .*result=pass" 1 "test=pattern size=16M seconds=2 fill=random"
CPUS=2 expect "pattern notices a page that lags" "pattern error gpa=" 3 "test=pattern size=4M seconds=60 spoil=3"
CPUS=2 expect "dirty, sequential with a rate" "test=dirty .*result=pass" 1 "test=dirty size=16M rate=20 seconds=1"
expect "dirty, random" "test=dirty .*result=pass" 1 "test=dirty size=16M order=random seconds=1"
CPUS=2 expect "gap: clocks don't go backwards" "test=gap cpus=2 .*backwards=0 result=pass" 1 "test=gap seconds=1"
CPUS=2 expect "interrupts" "test=irq .*result=pass" 1 "test=irq seconds=1"
expect "exits" "test=exits modes=5 result=pass" 1 "test=exits count=200"
CPUS=2 expect "interrupts by xAPIC and its timer" "test=irq cpus=2 apic=xapic result=pass" 1 \
    "test=irq seconds=1 apic=xapic timer=lapic"
expect "touch" "test=touch .*result=pass" 1 "test=touch size=32M"
expect "rng" "test=rng .*result=pass" 1 "test=rng" rng
expect "reset, twice" "test=reset resets=2 result=pass" 1 "test=reset count=2" reboots
for how in acpi cf9 8042; do
    expect "reset by $how" "test=reset resets=1 result=pass" 1 "test=reset count=1 how=$how" reboots
done

truncate -s 16M "$work/disk"
expect "blk verify" "test=blk mode=verify .*result=pass" 1 "test=blk" disk
expect "blk verify without INDIRECT and EVENT_IDX" "test=blk mode=verify .*result=pass" 1 \
    "test=blk indirect=0 event_idx=0" disk
expect "blk verify, config space by ports, polling" "test=blk mode=verify .*result=pass" 1 \
    "test=blk pci=ports poll=1" disk
expect "blk write" "test=blk mode=write .*result=pass" 1 "test=blk mode=write seed=7" disk
expect "blk check after a restart" "test=blk mode=check .*result=pass" 1 "test=blk mode=check seed=7" disk
expect "blk check notices other data" "blk error sector=0 " 3 "test=blk mode=check seed=8" disk
expect "blk loop" "test=blk .*mode=loop .*result=pass" 1 "test=blk mode=loop seconds=1" disk
expect "blk bench" "test=blk mode=bench .*errors=0 .*result=pass" 1 \
    "test=blk mode=bench seconds=1 op=mix depth=8 flush=5" disk
more_cases
finish
