#!/bin/sh
# CPU of an idle ferryd with so many open event streams and records of so many machines, and the time until an event
# has reached all clients:
#   tests/performance/event_streams.sh STREAMS MACHINES
# Needs root and network namespaces; no KVM.
streams=$1
machines=$2
security=
. tests/lib/hosts.sh
mkdir -p "$work/traces"
network_start 1
members=1
facts 1 --listen-web 10.77.0.1:8443
host_boot 1 --bootstrap
await on 1 cluster init >/dev/null 2>&1
web_client load operator
python3 - "$machines" >"$work/txns" <<'P'
import json, sys, uuid

ops = []


def put(key, **value):
    ops.append({"put": "ferry/" + key, "value": json.dumps({"v": 1, **value})})


for i in range(int(sys.argv[1])):
    u = str(uuid.UUID(int=i + 1))
    put(f"machines/{u}", name=f"m{i}", wish="stopped", restart="always", cpus=1, memory=1 << 30, wish_number=1,
        description={"kernel": "/srv/vmlinuz", "cpus": 1, "memory": 1 << 30, "disks": [{"path": f"data:m{i}.img"}]})
    put(f"owners/{u}", stage="none", host="", incarnation=0, epoch=1, ran=True,
        usage={"cpus": 0, "memory_mib": 0, "disk_mib": 0, "epoch": 1, "since_ms": 1, "stopped_ms": 1})
    put(f"states/{u}", state="stopped", host="", reason="", since_ms=1, restarts=0)
for i in range(0, len(ops), 120):
    print(json.dumps({"then": ops[i:i + 120]}))
P
while read -r t; do
    printf '%s' "$t" | host_store txn --timeout 20s >/dev/null || echo "a record is missing"
done <"$work/txns"
pid=$(ferryd_pid 1) front=$(front_pid 1)
ticks() {
    awk '{sum += $14 + $15} END {print sum}' "/proc/$pid/stat" "/proc/$front/stat"
}
measure() { # LABEL
    sleep 5
    used=$(ticks)
    sleep 30
    echo "$1: $((($(ticks) - used) * 10 / 30)) ms of CPU a second, $(awk '/VmRSS/ {sum += $2} END {print int(sum / 1024)}' "/proc/$pid/status" "/proc/$front/status") MiB"
}
measure "no streams"
mkfifo "$work/ask"
hub "tests/performance/event_clients.py" h1 10.77.0.1:8443 "$work/load" "$streams" <"$work/ask" >"$work/clients" &
clients=$!
exec 3>"$work/ask"
until grep -q ready "$work/clients"; do # a thousand TLS handshakes
    kill -0 "$clients" || exit 1
    sleep 1
done
measure "$streams streams, $machines machines"
echo >&3
used=$(ticks)
on 1 cluster drain h1 >/dev/null
sleep 2
echo "one event for all: $((($(ticks) - used) * 10)) ms of CPU"
echo >&3
sleep 1
tail -n +2 "$work/clients"
exec 3>&-
wait "$clients"
echo "load $(cat /proc/loadavg)"
finish
