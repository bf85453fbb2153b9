#!/bin/sh
# test: quick kvm
# What `ferry why` says of real guests.
. tests/lib/machine.sh

run lazy idle >/dev/null
await grep -q "idle beat=1 " "$FERRY_RUNTIME_DIR/lazy/console.log" # its start is busy
says "an idle guest" 0 "No bottlenecks found*" ferry why lazy --interval 500ms
says "a machine that isn't there" 1 "ferry why: machine 'nobody' not found*" ferry why nobody

run old idle >/dev/null
ferry kill old >/dev/null
rm -r "${FERRY_RUNTIME_DIR:?}/old" # as a reboot does
for command in why logs wait pause; do
    says "$command: a stopped machine after a reboot" 1 "*'old' is not running*no record*ferry start old*" ferry $command old
done

# Both want CPU 0. Others of this host may want it, too.
run web "spin seconds=0" --cpu-affinity 0 --cpu-backend own >/dev/null
run build "spin seconds=0" --cpu-affinity 0 --cpu-backend own --cpu-weight 400 >/dev/null
finds() { ferry why "$1" --interval 1s --format json | jq -e --arg kind "$2" 'any(.findings[]; .kind == $kind)'; }
check "a guest that waits for a CPU" await finds web cpu-wait
check "each reason names what to do" sh -c 'ferry why web --interval 1s --format json |
    jq -e ".name == \"web\" and .seconds == 1 and all(.findings[]; .action != \"\")"'
ferry pause build >/dev/null
ferry set web --cpu-cap 5% >/dev/null
check "one that reaches its cap" await finds web cpu-cap
says "a paused one" 0 "The machine isn't running (state: paused).*ferry resume build" ferry why build --interval 1ms
ferry kill web build lazy >/dev/null

run disk "blk mode=loop seconds=0" --disk "$work/disk,size=1M,iops=20" >/dev/null
check "a disk that its limit holds back" await finds disk limit
finish
