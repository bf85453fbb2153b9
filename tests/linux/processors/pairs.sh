#!/bin/sh
# test[skylake-tigerlake]: soak lab limit=1800 -- skylake tigerlake
# test[haswell-icelake]: soak lab limit=1800 -- haswell icelake
# Machines go between an older and a newer Intel host, whose TSC frequencies are 5 % apart, and to an AMD host. Intel hosts
# of the lab have no network, so they run in turn and pass snapshots on.
if [ -z "$LAB_HOST" ]; then
    . tests/lib/test.sh
    shared=$(mktemp -d build/pairs.XXXXXX)
    at_exit 'rm -rf "$shared"'
    turn() {
        step=$1
        shift
        ! passing || subtests scripts/lab "$@" --file "$shared" --collect "$shared" \
            --file "$(command -v tar):/usr/bin/gnu-tar" -- "$0" "$step" "$shared"
    }
    turn describe --vendor intel --model "$1" --tsc-mhz 190 --file "$(scripts/previous-release):/previous"
    turn start --vendor intel --model "$2"
    turn there --vendor intel --model "$1" --tsc-mhz 190
    turn back --vendor intel --model "$2"
    turn amd --cpus 1
    finish
fi
. tests/lib/intel.sh
shared=$2

# Snapshots are sparse, which the lab's image and busybox's tar don't keep.
save() {
    at a ferry snapshot "$1" "$work/$1.snapshot" && at a ferry kill "$1" &&
        gnu-tar -S -c -f "$shared/$1.tar" -C "$work" "$1.snapshot"
}
restore() {
    mkdir -p "$work/in" && gnu-tar -x -f "$shared/$1.tar" -C "$work/in" &&
        at a ferry restore --detach --keep-clock "$work/in/$1.snapshot"
}

# The guest's clock follows its TSC. The guest prints the longest step of that clock so far, in hundredths of a second.
ticks='grep -m1 ^flags /proc/cpuinfo; source=/sys/devices/system/clocksource/clocksource0/current_clocksource
until grep -qx tsc $source; do echo tsc >$source; usleep 300000; done; longest=0
while :; do IFS=". " read -r s c _ </proc/uptime; now=$((s * 100 + 1$c)); step=$((now - ${last:-$now})); last=$now
[ $step -le $longest ] || longest=$step; echo "longest step $longest."; usleep 200000; done'
has_ticked() { [ "$(console a linux | grep -c '^longest step')" -ge 3 ]; }
continues() {
    sleep 600 # an error of the TSC's offset grows with the host's uptime
    require "Linux is restored on the $1 host" restore linux
    rm "$shared/linux.tar"
    check "it runs on" await has_ticked
    check "it keeps its time within a second" not shows a linux 'longest step [0-9]{3}'
}

case $1 in
describe)
    check "the older host has a model" sh -c 'ferry cpu-model >"$0"' "$shared/model"
    check "a machine of the previous release" at a /previous/ferry run "$GUEST" --name old -d -m 16M --append test=idle
    check "its snapshot" at a /previous/ferry snapshot old "$work/old"
    receive b
    check "it migrates to this release" at a /previous/ferry migrate old "$place" --downtime 5s
    at b ferry kill old >/dev/null
    check "which restores the snapshot, too" at c ferry restore --detach "$work/old"
    ;;
start)
    common=$(ferry cpu-model "$(cat "$shared/model")")
    echo "# $common"
    require "Linux starts with the common model" intel_linux a linux "$ticks" --cpu "$common"
    require "it boots" await has_ticked
    check "it has AES and protections" has_flags a linux aes pclmulqdq rdrand smep pcid
    check "its snapshot" save linux
    check "a machine with the newer host's own model" at a run newer idle
    check "its snapshot" save newer
    ;;
there)
    says "the older host names what it lacks" 1 "*feature '*', which this host doesn't support*cpu-model*" restore newer
    continues older
    check "another snapshot" save linux
    ;;
back) continues newer ;;
amd)
    rm "$shared/linux.tar"
    says "an AMD host names the vendors" 1 "*GenuineIntel*AuthenticAMD*" restore newer
    says "and has no common model with Intel" 1 "*no common CPU model*vendors*" ferry cpu-model "$(cat "$shared/model")"
    ;;
esac
check "the host's kernel complains of nothing" kernel_is_quiet
finish
