#!/bin/sh
# What an idle cluster costs: CPU time, disk writes and traffic of its ferryds, each in a network of its own, with
# default settings:
#   tests/bench/idle_cluster.sh HOSTS [SIMULATED [MACHINES [SECONDS]]]
# HOSTS are real ferryds, SIMULATED are further hosts in one process (simulated_hosts.c), and MACHINES are stopped
# ones. Needs root and network namespaces, no KVM, and `make build/tests/bench/simulated_hosts`.
hosts=$1
simulated=${2:-0}
machines=${3:-0}
seconds=${4:-20}
set --
. "$(dirname "$0")/../cluster/lib.sh"
security=
. "$(dirname "$0")/../cluster/hosts.sh"
lease_times=
election_times=
hosts_start "$hosts" $((hosts < 7 ? (hosts - 1) / 2 * 2 + 1 : 7)) || exit 1

if [ "$simulated" -gt 0 ]; then # they poll in the name of a client host
    members=$((hosts + 1))
    network_add "$members"
    host_boot "$members" --role client --join "$(on 1 cluster token --quiet)@$(member_address 1)"
    wait_until hosts_alive "$members"
    addresses=$(on 1 cluster hosts --format json | jq -r '[.[] | select(.role != "client").address] | join(",")')
    id=$(awk '$1 == "id" {print $2}' "$work/data$members/client-host")
    hub "$build/tests/bench/simulated_hosts" "$simulated" "$addresses" "$id" "$work/data1/tls/host.pem" \
        "$work/data1/tls/host.key" "$work/data1/tls/ca.pem" >"$work/simulated" &
    simulator=$!
    trap 'kill $simulator; hosts_cleanup' EXIT
    until grep . "$work/simulated"; do
        kill -0 "$simulator" || exit 1
        sleep 1
    done
fi

python3 - "$machines" >"$work/txns" <<'P'
import json, sys, uuid
ops = []
def put(key, value):
    ops.append({"put": key, "value": json.dumps(value)})
for i in range(int(sys.argv[1])):
    u = str(uuid.UUID(int=i + 1))
    put("ferry/machines/" + u, {"v": 1, "name": "m%d" % i, "wish": "stopped", "restart": "always", "cpus": 1, "memory": 1 << 30, "wish_number": 1, "description": {"kernel": "/srv/vmlinuz", "cpus": 1, "memory": 1 << 30, "disks": [{"path": "data:m%d.img" % i}]}, "placement": {"labels": ["web"]}})
    put("ferry/owners/" + u, {"v": 1, "stage": "none", "host": "", "incarnation": 0, "epoch": 1})
    put("ferry/states/" + u, {"v": 1, "state": "stopped", "host": "", "reason": "", "since_ms": 1, "restarts": 0})
for i in range(0, len(ops), 100):
    print(json.dumps({"then": ops[i:i + 100]}))
P
while read -r txn; do
    printf '%s' "$txn" | "$ferry" store txn --store "unix:$work/data1/store.sock" --timeout 20s >/dev/null || exit 1
done <"$work/txns"

# For each host: its role, and sums of CPU time (ns), bytes written to disk, received and sent.
sample() {
    i=1
    while [ "$i" -le "$hosts" ]; do
        p=$(ferryd_pid "$i")
        role=$(jq -r ".[] | select(.name == \"h$i\").role" "$work/roles")
        echo "$role $(cat /proc/"$p"/task/*/schedstat | awk '{s += $1} END {printf "%.0f", s}')" \
            "$(awk '/^write_bytes/ {print $2}' /proc/"$p"/io)" \
            "$(ip netns exec "$net-$i" awk '/eth0/ {print $2, $10}' /proc/net/dev)"
        i=$((i + 1))
    done
}
sleep 10 # until the last host has joined for some time
on 1 cluster hosts --format json >"$work/roles"
sample >"$work/before"
sleep "$seconds"
sample >"$work/after"
paste "$work/before" "$work/after" | awk -v s="$seconds" '
    {n[$1]++; cpu[$1] += ($7 - $2) / 1e6 / s; disk[$1] += ($8 - $3) / s; rx[$1] += ($9 - $4) / s; tx[$1] += ($10 - $5) / s}
    END {
        for (role in n)
            printf "%d %s: each %.1f ms of CPU time, %.0f bytes to disk, %.0f received, %.0f sent, a second\n", n[role],
                role, cpu[role] / n[role], disk[role] / n[role], rx[role] / n[role], tx[role] / n[role]
    }'
