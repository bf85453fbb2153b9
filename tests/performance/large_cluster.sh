#!/bin/sh
# What the commands about machines cost in a cluster of one host with so many records of machines
# that are stopped:
#   [NETWORK=NAME] tests/performance/large_cluster.sh MACHINES
# With NETWORK, each machine has a NIC in a named network, so the agent has to write its name there.
# Prints the time of a call and the CPU time that ferryd takes for it. Needs root and network
# namespaces; no KVM.
machines=$1
. tests/lib/hosts.sh
lease_times=
hosts_start 1 || exit 1
if [ -n "$NETWORK" ]; then
    chmod 711 "$work" # for dnsmasq's user
    FERRY_DATA_DIR=$work/ferry1 nsenter --target "$(cat "$work/init1")" --pid --mount --net "$ferry" net create "$NETWORK" >/dev/null || exit 1
fi
commit_all() { # the transactions in $work/txns, one a line
    split -l 1 -a 4 "$work/txns" "$work/txn-"
    for txn in "$work"/txn-*; do
        host_store txn --timeout 20s <"$txn" >/dev/null || echo "a record is missing"
    done
    rm "$work"/txn-*
}
python3 - "$machines" "$NETWORK" >"$work/txns" <<'P'
import json, sys, uuid

ops = []
nets = {"nets": [{"kind": "named", "network": sys.argv[2]}]} if sys.argv[2] else {}


def put(key, **value):
    ops.append({"put": "ferry/" + key, "value": json.dumps({"v": 1, **value})})


for i in range(int(sys.argv[1])):
    u = str(uuid.UUID(int=i + 1))
    put(f"names/m{i}", uuid=u)
    put(f"machines/{u}", name=f"m{i}", wish="stopped", restart="always", cpus=1, memory=1 << 30, wish_number=1,
        description={"kernel": "/srv/vmlinuz", "cpus": 1, "memory": 1 << 30, "disks": [{"path": f"/srv/m{i}.img"}], **nets},
        placement={"labels": ["web"]})
    put(f"owners/{u}", stage="none", host="", incarnation=0, epoch=1, ran=True,
        usage={"since_ms": 1796083200000, "stopped_ms": 1796083200000, "epoch": 1, "cpus": 1, "memory_mib": 1024, "disk_mib": 0})
    put(f"states/{u}", state="stopped", host="", reason="", since_ms=1, restarts=0)
for i in range(0, len(ops), 100):
    print(json.dumps({"then": ops[i:i + 100]}))
P
commit_all
# What it takes to keep what machines have used: a sum for each month in which one was started or stopped.
size() { # of the store without its history
    store compact "$(store status --format json | jq .revision)" >/dev/null 2>&1
    store status --format json | jq .bytes
}
before=$(size)
python3 - "$machines" >"$work/txns" <<'P'
import json, sys, uuid

sums = {"v": 1, "tenant": "", "written_ms": 1796083200000, "machine": 2592000000, "cpus": 5184000000, "memory": 5308416000000,
        "disk": 53084160000000}
ops = [{"put": f"ferry/months/2026-11.{uuid.UUID(int=i + 1)}", "value": json.dumps({**sums, "name": f"m{i}"}, separators=(",", ":"))}
       for i in range(int(sys.argv[1]))]
for i in range(0, len(ops), 100):
    print(json.dumps({"then": ops[i:i + 100]}))
P
commit_all
echo "store: $before bytes; with what machines have used in a month: $(($(size) - before)) more"
pid=$(ferryd_pid 1)
used_us() {
    cat /proc/"$pid"/task/*/schedstat | awk '{s += $1} END {printf "%.0f", s / 1000}'
}
time_of() { # TIMES COMMAND...
    times=$1
    shift
    used=$(used_us) began=$(date +%s%N) i=0
    while [ "$i" -lt "$times" ]; do
        "$@" >"$work/out" 2>&1 || { echo "$*: $(head -c 200 "$work/out")" && return; }
        i=$((i + 1))
    done
    finished=$(date +%s%N)
    echo "$*: $(((finished - began) / times / 1000)) us, $((($(used_us) - used) / times)) us of ferryd's CPU, $(wc -l <"$work/out") lines"
}
time_of 20 on 1 vm show m77
time_of 20 on 1 vm start --no-wait m77
time_of 20 on 1 vm stop --no-wait m77
time_of 10 on 1 vm set m77 --restart always
# It counts as running on the host. No incarnation has this number, so the agent leaves it alone.
pretend_started() {
    host_store put "ferry/owners/$(machine_field "$1" uuid)" '{"v":1,"stage":"started","host":"h1","incarnation":1000,"epoch":1,"ran":true}' >/dev/null
}
pretend_started m78
echo "the first question to placement:"
time_of 1 on 1 vm explain m78
time_of 10 on 1 vm explain m78
set_next_size() {
    on 1 vm set m78 --memory "$((64 + i))M"
}
time_of 10 set_next_size
on 1 vm set m78 --away label:db >/dev/null
echo "with a rule:"
time_of 10 set_next_size
time_of 10 on 1 vm ls
bash -c 'TIMEFORMAT="10 times vm ls: CPU time %U s in the command and %S s in the kernel"
    time for i in {1..10}; do "$@" >/dev/null; done' - "$ferry" vm ls --runtime-dir "$work/run1" 2>&1
time_of 3 on 1 cluster hosts
time_of 20 on 1 cluster status
time_of 3 on 1 cluster usage --month 2026-11
for n in 0 1 2 3 4 5 6 7 8 9; do
    pretend_started "m8$n"
    on 1 vm start --no-wait "m8$n" >/dev/null
done
# A target without a ferryd. The manager fences it only after its lease.
host_store put ferry/hosts/h2 "$(host_store get ferry/hosts/h1 | jq -c '.cpus = 64 | .memory = 1e11')" >/dev/null
host_store put ferry/lives/h2 "$(host_store get ferry/lives/h1)" >/dev/null
migrate_next() {
    on 1 vm migrate --no-wait "m8$i"
}
time_of 10 migrate_next
echo "a machine that waits for its migration:"
time_of 10 on 1 vm show m89
echo "load $(cat /proc/loadavg)"
finish
