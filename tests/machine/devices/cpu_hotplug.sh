#!/bin/sh
# test: quick kvm
# test[scaled]: check kvm -- scaled
# vCPUs are added and removed while the test guest runs, and also around resets, migrations, restores and clones.
# With "scaled", the stand-in emulates a host whose TSC frequency differs from the guest's.
model=host
[ "${1:-}" != scaled ] || export STAND_IN=lab-intel model=host,tsc-khz=700000
. tests/lib/migration.sh
use_fake_ssh
FERRY_RUNTIME_DIR=$work/a name=m
at_exit 'passing || { ferry logs $name; ferry logs --vmm $name; } 2>&1 | tail -n 30 | sed "s/^/# /"'

resize() { ask $name "{\"id\": 1, \"method\": \"resize\", \"params\": {${1:+\"cpus\": $1}}}"; }
request() { resize "$1" | jq -e ".result.cpus.requested == $1"; }
status() { resize | jq -e ".result.cpus | del(.driver) | $1"; }
stats() { ferry stats $name --format json | jq -e "$1"; }
last_line() { tail -n 1 "$FERRY_RUNTIME_DIR/$name/console.log" | grep -q "$1"; }
has() { await last_line "online=$1 clocks=agree\|result=fail" && last_line clocks=agree && await status ".actual == $1"; }
becomes() { request "$1" && has "$1"; }
press() { printf %s "$1" | socat -u - "UNIX-CONNECT:$FERRY_RUNTIME_DIR/$name/console.sock"; }
obeys() { press "$1" && await last_line "key=$1 done"; }
pid() { ask $name '{"id": 1, "method": "query"}' | jq .result.pid; }
threads() { cat "/proc/$(pid)"/task/*/comm | grep -c '^vcpu'; }

require "a resizable machine starts" run m cpus --cpus 2 --max-cpus 5 --cpu $model --disk "$work/disk,size=1M" \
    --cpu-backend own --cpu-weight 300
check "the guest only finds the present vCPUs" has 2
says "and the others have no threads" 0 2 threads
says "the maximum is enforced" 0 "*expected 1 to 5*" resize 6
says "and so is the minimum" 0 "*invalid-params*" resize 0
check "vCPUs are added" becomes 4
check "and scheduled with the machine's weight" stats '.vcpus | length == 4 and all(.weight == 300 and .runs > 0)'
says "a new vCPU can have its own settings" 0 '*"result"*' \
    ask m '{"id": 1, "method": "cpu", "params": {"cpu_time": {"vcpus": {"3": {"weight": 50}}}}}'
check "vCPUs are removed, even below the boot size" becomes 1
check "the guest can't start a removed vCPU" obeys x
ferry pause m >/dev/null
check "a paused machine accepts a request" request 3
ferry resume m >/dev/null
check "removed vCPUs work again" has 3
says "with their old threads" 0 4 threads

check "the guest stops cooperating" obeys k
check "so a request" request 2
check "remains pending" status '. == {boot: 2, max: 5, requested: 2, actual: 3}'
require "the machine migrates" ferry migrate m b --downtime 10s
FERRY_RUNTIME_DIR=$work/b
check "with the pending request" status '. == {boot: 2, max: 5, requested: 2, actual: 3}'
check "it grows on the destination" request 4
press r
check "with synchronized clocks" has 4

check "a snapshot is taken" ferry snapshot m four
obeys k && request 3 >/dev/null
receive c
ferry migrate m "$place" --bandwidth 32K --downtime 1ms --timeout 10m --detach >/dev/null 2>&1
says "a migration blocks resizing" 0 '*"a migration or snapshot is in progress*' resize 5
press r
check "the guest can still eject a vCPU" await last_line online=3
check "which is kept" status '.actual == 4'
ferry migrate m --cancel >/dev/null
check "until the migration is over" has 3
obeys k && request 1 >/dev/null
ferry reset m >/dev/null
check "a reset completes a pending removal" has 1

check "the snapshot is restored" ferry restore m four --yes
check "at its size" status '. == {boot: 2, max: 5, requested: 4, actual: 4}'
check "and grows" becomes 5
check "the machine is cloned" ferry clone m --name copy
name=copy
check "and the clone shrinks" becomes 2
ferry kill m copy >/dev/null

# The automatic backend uses control groups if this user can create them.
name=weighted
require "a pinned machine starts" run $name cpus --max-cpus 3 --cpu-weight 200 --cpu-affinity 0
pinned() { [ "$(grep -l '^Name:.vcpu' "/proc/$(pid)"/task/*/status | xargs grep -lx 'Cpus_allowed_list:.0' | wc -l)" = "$1" ]; }
check "it grows" becomes 3
check "and its new vCPUs are pinned too" pinned 3
if stats '.cpu.backend == "cgroup1"' >/dev/null; then
    weighs() { find /sys/fs/cgroup -path "*/ferry-$(pid)/cpu.shares" -exec cat {} + | grep -x $(($1 * 2048)); }
    check "its control group has the weight of three vCPUs" weighs 3
    check "and after it shrinks" becomes 2
    check "that of two" weighs 2
fi

name=fixed
require "a machine without maximums starts" run $name idle
check "it reports its size" status '. == {boot: 1, max: 1, requested: 1, actual: 1}'
says "but can't be resized" 0 "*fixed size*" resize 2
says "a maximum below the size is rejected" 2 "*--max-cpus*" run small idle --cpus 3 --max-cpus 2
finish
