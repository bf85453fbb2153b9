#!/bin/sh
# test: quick kvm
# test[hugepages]: soak in-lab -- --hugepages
# The options for quiet measurements have their effect, even after a reset, a restore and a migration.
. tests/lib/migration.sh
use_fake_ssh
backing=${1:---prealloc}
FERRY_RUNTIME_DIR=$work/a
cpu=$(sed -n 's/^Cpus_allowed_list:.*[^0-9]//p' /proc/self/status)

pid_of() { ferry ps --format json | jq --arg name "$1" '.[] | select(.name == $name) | .pid'; }
has_all_memory() {
    local key=RssAnon
    [ "$backing" = --prealloc ] || key=HugetlbPages
    [ "$(awk "/^$key:/ { print \$2 }" "/proc/$(pid_of "$1")/status")" -ge 32768 ]
}
is_tuned() {
    local pid thread
    pid=$(pid_of "$1")
    thread=$(grep -l disk0 /proc/"$pid"/task/*/comm) &&
        grep -x "Cpus_allowed_list:.$cpu" "${thread%comm}status" &&
        { [ -z "$node" ] || grep -q bind:0 "/proc/$pid/numa_maps"; } && has_all_memory "$1"
}
node=$([ ! -e /sys/devices/system/node/node0 ] || echo --numa-node=0)

says "a balloon is refused" 2 "*--balloon cannot be used*" run web idle "$backing" --balloon
says "so is half a huge page" 2 "*multiple of 2M*" run web idle --hugepages --memory 33M
[ "$backing" = --hugepages ] && needed="huge pages (31457280 needed" || needed="$backing*needs 60 TiB"
says "more memory than the host has" 1 "*$needed*" run web idle "$backing" --memory 60T
says "a node that the host lacks" 1 "*node 1000 doesn't exist*" run web idle --numa-node 1000
says "and CPUs that ferry may not use" 1 "*none of*CPUs ($((cpu + 1)))*" run web idle --io-affinity $((cpu + 1))
require "an ordinary machine starts" run plain idle
check "and has only the memory that it uses" not has_all_memory plain
ferry kill plain >/dev/null

[ "$backing" = --prealloc ] || echo 16 >/proc/sys/vm/nr_hugepages
require "a tuned machine starts" run web "pattern size=256K rate=1" "$backing" ${node:+"$node"} --io-affinity "$cpu" \
    --disk "$work/disk,size=1M"
check "it has its memory, node and CPUs" is_tuned web
find_parts a web
check "a snapshot is taken" ferry snapshot web first
check "the machine is reset" ferry reset web
check "and keeps its memory" is_tuned web
ferry kill web >/dev/null
check "the snapshot is restored" ferry restore web first --yes
check "into tuned memory" is_tuned web
if [ "$backing" = --hugepages ]; then
    says "a target without huge pages refuses the machine" 1 "*huge pages (16 needed*echo 32 *" ferry migrate web b
    at_exit 'echo 0 >/proc/sys/vm/nr_hugepages'
    echo 32 >/proc/sys/vm/nr_hugepages
    says "KVM counts its exits" 0 true sh -c "ferry stats web --format json | jq '.vcpus[0].kvm_exits > 0'"
fi
check "the machine migrates" ferry migrate web b --downtime 5s
check "and is tuned on the target" at b is_tuned web
at b ferry pause web >/dev/null
check "its memory is intact" pattern_holds b web
finish
