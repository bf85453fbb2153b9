#!/bin/sh
# What an idle cluster costs: CPU time, disk writes and traffic of its ferryds, each in a network of its own, with
# default settings:
#   tests/performance/idle_cluster.sh HOSTS [SIMULATED [MACHINES [SECONDS]]]
# HOSTS are real ferryds, SIMULATED are further client hosts (simulated_hosts.c), which run the MACHINES.
# Without simulated hosts, the machines are stopped. With them, two events follow the idle time, or those in EVENTS:
#   leader   the leader's ferryd is killed, and started again
#   return   all simulated hosts lose their power, and come back immediately
# MEMBERS=N makes client hosts of the real ones after the first N. LEASE has options for `ferry cluster init`.
# Needs root and network namespaces, no KVM, and `make build/performance/simulated_hosts`.
hosts=$1
simulated=${2:-0}
machines=${3:-0}
seconds=${4:-20}
set --
# Each host has four connections to the leader, which leaves a quarter of its files to others.
security=
. tests/lib/hosts.sh
[ "$(ulimit -H -n)" = unlimited ] || [ "$(ulimit -H -n)" -ge $((simulated * 16 / 3 + 100)) ] ||
    skip_all "an idle cluster" "$simulated hosts need a limit of $((simulated * 16 / 3 + 100)) open files (ulimit -H -n)"
lease_times=$LEASE
election_times=
first=${MEMBERS:-$hosts}
hosts_start "$first" $((first < 7 ? (first - 1) / 2 * 2 + 1 : 7)) || exit 1
store_addresses=$(addresses | command cut -d , -f 1-7)
while [ "$members" -lt "$hosts" ]; do
    members=$((members + 1))
    network_add "$members"
    host_boot "$members" --role client --join "$(on 1 cluster token --quiet)@$(member_address 1)"
    await hosts_alive "$members" || exit 1
done

# Without a router, each kernel asks for one again and again, and all hosts would receive that.
for i in $(seq "$hosts"); do
    ip netns exec "$net-$i" sysctl -qw net.ipv6.conf.eth0.disable_ipv6=1
done

# Powers the simulated hosts on, 500 in a process, and waits until all are at work.
simulators=
simulated_boot() { # BOOT-ID
    : >"$work/simulated"
    for first in $(seq 0 500 $((simulated - 1))); do
        ip netns exec "$net-hub" "$build/performance/simulated_hosts" "$work/simulated-data" "$first" \
            $((simulated - first < 500 ? simulated - first : 500)) "$1" "$store_addresses" "$work/data1/tls" \
            >>"$work/simulated" 2>>"$work/simulated-log" &
        simulators="$simulators $!"
        [ "$1" != first ] || simulated_await_lines # a join isn't repeated, so it must not wait behind all others
    done
    simulated_await_lines
}
simulated_await_lines() { # one of each process
    until [ "$(wc -l <"$work/simulated")" = "$(echo $simulators | wc -w)" ]; do
        kill -0 $simulators || { tail "$work/simulated-log"; exit 1; }
        sleep 0.5
    done
}
simulated_off() {
    [ -z "$simulators" ] || kill -KILL $simulators
    [ -z "$simulators" ] || wait $simulators 2>/dev/null
    simulators=
}
at_exit 'simulated_off'

desired=stopped
if [ "$simulated" -gt 0 ]; then
    desired=running
    for i in $(seq "$hosts"); do
        on 1 cluster drain "h$i" >/dev/null || exit 1
    done
fi
python3 - "$machines" "$desired" >"$work/txns" <<'P' || exit 1
import json, sys, uuid
ops = []
def put(key, value):
    ops.append({"put": key, "value": json.dumps(value)})
for i in range(int(sys.argv[1])):
    u = str(uuid.UUID(int=i + 1))
    put("ferry/machines/" + u, {"v": 1, "name": "m%d" % i, "wish": sys.argv[2], "restart": "always", "cpus": 1, "memory": 1 << 30, "wish_number": 1, "description": {"cpus": 1, "memory": 1 << 30, "disks": [{"path": "nbd://storage/m%d" % i, "read_only": True}]}, "placement": {"labels": ["web"]}})
    put("ferry/owners/" + u, {"v": 1, "stage": "none", "host": "", "incarnation": 0, "epoch": 1,
        "usage": {"since_ms": 1, "stopped_ms": 1, "epoch": 1, "cpus": 1, "memory_mib": 1024, "disk_mib": 0}})
    put("ferry/states/" + u, {"v": 1, "state": "stopped", "host": "", "reason": "", "since_ms": 1, "restarts": 0})
for i in range(0, len(ops), 100):
    print(json.dumps({"then": ops[i:i + 100]}))
P
while read -r txn; do
    printf '%s' "$txn" | host_store txn --timeout 20s >/dev/null || exit 1
done <"$work/txns"

status_is() { # FIELD NUMBER
    [ "$(on 1 cluster status --format json 2>/dev/null | jq ".$1")" = "$2" ]
}
# Says how long it takes until all hosts have their leases, and all machines run. The first start includes the joins.
simulated_start() { # BOOT-ID
    began=$(date +%s)
    simulated_boot "$1"
    until status_is hosts_alive $((hosts + simulated)) && status_is machines_running "$machines"; do
        sleep 0.5
    done
    cat "$work/simulated"
    echo "$1 start: $simulated hosts and $machines machines are in order after $(($(date +%s) - began)) s"
}
[ "$simulated" = 0 ] || simulated_start first

# For each host: its role, and sums of CPU time (ns), bytes written to disk, received and sent.
sample() {
    i=1
    while [ "$i" -le "$hosts" ]; do
        p=$(ferryd_pid "$i")
        role=$(jq -r ".[] | select(.name == \"h$i\").role" "$work/roles")
        echo "${role:-unknown} $(cat /proc/"$p"/task/*/schedstat /proc/"$(heartbeat_pid "$i")"/task/*/schedstat | awk '{s += $1} END {printf "%.0f", s}')" \
            "$(awk '/^write_bytes/ {print $2}' /proc/"$p"/io)" \
            "$(ip netns exec "$net-$i" awk '/eth0/ {print $2, $10}' /proc/net/dev)"
        i=$((i + 1))
    done
}
count_fences() {
    cat "$work"/log* | grep -c "manager: fenced host"
}
# What each host has used between two samples, divided by a number.
report_use() { # DIVISOR UNIT
    paste "$work/before" "$work/after" | awk -v s="$1" -v unit="$2" '
        {n[$6]++; cpu[$6] += ($7 - $2) / 1e6 / s; disk[$6] += ($8 - $3) / s; rx[$6] += ($9 - $4) / s; tx[$6] += ($10 - $5) / s}
        END {
            for (role in n)
                printf "%d %s: each %.2f ms of CPU time, %.0f bytes to disk, %.0f received, %.0f sent, %s\n", n[role],
                    role, cpu[role] / n[role], disk[role] / n[role], rx[role] / n[role], tx[role] / n[role], unit
        }'
    echo "$(count_fences) fences so far, load $(cat /proc/loadavg)"
}
sleep 3 # until the last host has joined for some time
[ "$((simulated + hosts))" -le "${MEMBERS:-9}" ] || sleep 60 # until the client hosts have opened their spare connections
read_roles() {
    on 1 cluster hosts --format json >"$work/roles" 2>/dev/null
}
await read_roles
sample >"$work/before"
sleep "$seconds"
sample >"$work/after"
report_use "$seconds" "a second"
[ "$simulated" -gt 0 ] || finish

report_deadlines() { # since the last call
    : >"$work/simulated"
    kill -USR1 $simulators
    simulated_await_lines
    cat "$work/simulated"
}
event_leader() {
    await read_roles
    leader=$(jq -r '.[] | select(.role == "leader").name' "$work/roles" | tr -d h)
    [ -n "$leader" ] || return 0 # with etcd, no host is the store's leader
    fences=$(count_fences)
    report_deadlines >"$work/output"
    made=$(connections_made)
    ferryd_kill "$leader"
    ferryd_start "$leader"
    sleep 1
    sample >"$work/before"
    sleep 25 # longer than a lease and a deadline
    await read_roles
    sample >"$work/after"
    echo "change of the leader: $(($(connections_made) - made)) new connections," \
        "$(($(count_fences) - fences)) fences"
    report_deadlines
    report_use 1 "from 1 s after the change on, for 25 s"
}
event_return() {
    simulated_off
    sleep 15 # longer than the default lease. No host is fenced while most of them are silent
    sample >"$work/before"
    made=$(connections_made)
    simulated_start second
    echo "return: $(($(connections_made) - made)) new connections"
    sample >"$work/after"
    report_use 1 "until they were back"
}
connections_made() {
    hub awk '/^Tcp: [0-9]/ {print $6}' /proc/net/snmp
}
for event in ${EVENTS-leader return}; do
    "event_$event"
done
finish
