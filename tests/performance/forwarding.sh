#!/bin/sh
# test: none kvm namespaces
# forwarding.sh [MIGRATIONS]: the longest gap in a TCP stream through `--net user` while a machine migrates around three
# hosts, beside the downtime. Then the CPU time of the helpers while the connection is idle.
. tests/lib/separate_hosts.sh
. tests/lib/forwarding.sh

require "three hosts have a network" separate_hosts_start
require "a machine runs" on 1 run "$GUEST" --name web --detach --memory 32M --append test=net -p 8080:7
await grep -q "net ready" "$work/1/web/console.log"
require "a client connects" stream_open client hub 10.9.0.1 8080 0.001
gap() { streams_work client && tail -n 1 "$work/stream.client" | cut -d' ' -f2; }
from=1
for _ in $(seq "${1:-13}"); do
    to=$((from % 3 + 1))
    sleep 0.5
    before=$(gap)
    downtime=$(on $from migrate web $to --format json 2>/dev/null | jq '.downtime_us / 1000')
    sleep 0.3
    echo "# host $from to $to: downtime $downtime ms, longest gap $(gap) ms; without a migration $before ms"
    from=$to
done

cpu_ns() { # processes_on PATTERN, or engines_on
    for host in 1 2 3; do
        for pid in $("$1" $host "${2:-}"); do cat "/proc/$pid/schedstat"; done
    done | awk '{ sum += $1 } END { printf "%.0f", sum }'
}
kill -STOP "$(cat "$work/stream.client.pid")"
sleep 12 # the port for direct links closes
own=$(cpu_ns processes_on 'ferry-relay|ferry-user-net') engine=$(cpu_ns engines_on)
sleep 10
echo "# idle for 10 s on three hosts: ferry's helpers $(($(cpu_ns processes_on 'ferry-relay|ferry-user-net') - own)) ns, libslirp $(($(cpu_ns engines_on) - engine)) ns"
kill -CONT "$(cat "$work/stream.client.pid")"
invariant "the connection has survived" streams_work client
finish
