#!/bin/sh
# test: quick kvm
# A guest of which one vCPU writes faster than the link carries, and two only count: the migration slows the one.
. tests/lib/migration.sh

# ferry_steal HOST N: steal time of vCPU N that ferry caused, in ns. The sum migrates with the machine.
ferry_steal() { at "$1" ferry stats w --format json | jq ".vcpus[$2].ferry_steal_ns"; }
writer() { at a run w "dirty size=8M rate=0 bytes=512 fill=random seconds=0 writers=1" --memory 64M --cpus 3 >/dev/null && await grep -q 'dirty ms=' "$work/a/w/console.log"; }

check "one vCPU that writes, and two that don't" writer
# On a busy computer the guest may be slow enough by itself for the link below. For this one it never is.
receive b
is_slowed() { [ "$(ferry_steal a 0)" -gt 100000000 ]; }
check "a migration over a very slow link begins" \
    at a ferry migrate w "$place" --bandwidth 8M --downtime 1ms --throttle 99 --timeout 5m --detach
check "and slows the guest" await is_slowed
check "it is cancelled" at a ferry migrate w --cancel
await gone "$receiver"

receive b
# A hundredth of a CPU, which is what a vCPU keeps at least, writes some 16 MB/s: this link takes them away.
check "it migrates, slowed" at a ferry migrate w "$place" --bandwidth 40M --downtime 100ms --throttle 99.9 --timeout 5m
await is_at b w running
written=$(ferry_steal b 0)
check "the one was" [ "$written" -gt 0 ]
for i in 1 2; do
    others=$(ferry_steal b $i)
    if [ $((others * 10)) -le "$written" ]; then
        ok "vCPU $i wasn't"
    else
        not_ok "vCPU $i wasn't" "its steal time is $others ns, that of the writer $written ns"
    fi
done
at b ferry kill w >/dev/null
finish
