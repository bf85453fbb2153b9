#!/bin/sh
# test: soak lab limit=1200 -- tigerlake
# test[haswell-debian12]: soak lab limit=1200 -- haswell bookworm,bookworm-security
# test[haswell-debian13]: soak lab limit=1200 -- haswell trixie
# test[skylake-debian12]: soak lab limit=1200 -- skylake bookworm,bookworm-security
# test[skylake-debian13]: soak lab limit=1200 -- skylake trixie
# test[icelake-debian12]: soak lab limit=1200 -- icelake bookworm,bookworm-security
# test[icelake-debian13]: soak lab limit=1200 -- icelake trixie
# test[tigerlake-debian12]: soak lab limit=1200 -- tigerlake bookworm,bookworm-security
# test[tigerlake-debian13]: soak lab limit=1200 -- tigerlake trixie
# test[tigerlake-newest]: soak lab limit=1200 -- tigerlake sid,stable-backports
# Stock Linux boots and migrates on an Intel processor of this generation. Host and guest have the kernel of these suites.
[ -n "$LAB_HOST" ] || exec scripts/lab --vendor intel --model "$1" ${2:+--host-kernel "$2"} -- "$0" "$@"
. tests/lib/intel.sh

echo "# Linux $(uname -r): $(ferry cpu-model)"
# A second vCPU makes the boot much more expensive.
cpus=1
[ -z "$2" ] || cpus=2
report='grep -m1 ^flags /proc/cpuinfo; dmesg | grep -E "kvm-guest|fast string|WARNING: |unchecked MSR"
while :; do echo alive; sleep 1; done'
require "Linux starts with the default model" intel_linux a linux "$report" --cpus $cpus
check "it boots" await shows a linux '^alive'
passing || { console a linux | sed 's/^/# /' && finish; }
check "it has fast string operations, AES and protections" has_flags a linux erms rep_good aes smep pcid
check "it has no feature whose state isn't saved" not shows a linux ' (user_shstk|ibt|vmx|mpx|arch_perfmon)\b'
# Bochs' Skylake has no IBRS, so Linux warns of RETBleed there, with any hypervisor.
complaints() { console a linux | grep -E 'fast string|WARNING: |unchecked MSR' | grep -v 'RETBleed: WARNING'; }
check "its kernel complains of nothing" not complaints
for feature in 'PV spinlocks enabled' 'pv remote TLB flush' 'PV IPIs' 'PV sched yield'; do
    [ $cpus = 1 ] || check "it reports: $feature" shows a linux "$feature"
done
receive b
says "it migrates" 0 "*linux migrated to*" at a ferry migrate linux "$place" --downtime 5s
check "and runs on" await shows b linux '^alive' || console b linux | sed 's/^/# /'
at b ferry kill linux >/dev/null

# The host's TSC and a scaled one drift apart by 30 s while the host sleeps. Haswell cannot scale.
if [ "$1" != haswell ]; then
    check "a guest whose TSC is 5 % slower starts" at a run gap "gap seconds=0" --cpu "$(ferry cpu-model),tsc-khz=190000"
    usleep 200000 # in instructions, so the guest has begun to measure
    check "its snapshot" at a ferry snapshot gap "$work/gap"
    at a ferry kill gap >/dev/null
    sleep 600
    check "a restore" at b ferry restore --detach --keep-clock "$work/gap"
    await shows b gap 'gap cpu=.* max_us=[0-9]+ '
    at b ferry kill gap >/dev/null
    console b gap | grep max_us | sed 's/^/# /'
    check "its TSC continues within a second" not shows b gap 'max_us=[0-9]{7}'
fi
check "the host's kernel complains of nothing" kernel_is_quiet
finish
