#!/bin/sh
# test: check kvm namespaces -- 2 3M text:8 random:8
# test[all]: soak kvm namespaces limit=1800 -- 10 16M text:1 random:1 text:10 random:10 text:40 random:40
# One policy for hosts and clusters: without any option, guests migrate that write 0.1, 1 and 4 times the link's rate.
# The arguments are the link's MB/s, the size of the memory that the guests write, and the cases as FILL:MB/s.
# `text` compresses to about a third, and `random` not at all.
security=
. tests/lib/hosts.sh

link=$1 size=$2
shift 2
require "two hosts form a cluster" hosts_start 2 1
require "their link is slow" tc -n "$net-1" qdisc replace dev eth0 root tbf rate $((link * 8))mbit burst 16k latency 50ms

# Machines outside the cluster use the same link.
alone() { # HOST COMMAND...
    alone_host=$1
    shift
    FERRY_DATA_DIR=$work/alone-data$alone_host LD_PRELOAD=$stand_in \
        nsenter --target "$(cat "$work/init$alone_host")" --pid --mount --net --wd="$root" \
        "$ferry" "$@" --runtime-dir "$work/alone$alone_host"
}

host_ferry() { alone "$@"; }
host_start() { alone 1 run "$guest" --name "$1" --detach --memory 64M --append "$2"; }
host_migrate() {
    : >"$work/heard"
    alone 2 receive --listen "tcp://$subnet.2:0" --insecure >>"$work/heard" 2>&1 </dev/null &
    await grep -q '^listening at ' "$work/heard" &&
        alone 1 migrate "$1" "$(sed -n 's/^listening at //p' "$work/heard")"
}
host_directory() { echo "$work/alone2/$1"; }
host_end() { alone 2 kill "$1"; }

cluster_ferry() { on "$@"; }
cluster_start() { on 1 vm create "$1" --kernel "$guest" --append "$2" --memory 64M --host h1 --wait && on 1 vm set "$1" --any-host; }
cluster_migrate() { on 1 migrate "$1" h2 --timeout 5m; } # only limits how long the command waits
cluster_directory() { echo "$work/run2/$(machine_field "$1" uuid)"; }
cluster_end() { on 1 vm kill "$1"; }

is_ready() { "${kind}_ferry" 1 logs "$name" >"$work/console" && grep -q 'pattern ready' "$work/console"; }
migrate() { "${kind}_migrate" "$name" >"$work/said" 2>&1 || { cat "$work/said" && return 1; }; }
result() { "${kind}_ferry" "$1" migrate "$name" --status --format json; }
result_has() { result 2 | jq -e "$1" || { result 2 && return 1; }; }
both_agree() {
    figures='[.phase, .elapsed_ms, .bytes, .round, .downtime_us, .throttle, .slowed_ms]'
    [ "$(result 1 | jq -c "$figures")" = "$(result 2 | jq -c "$figures")" ]
}
memory_is_right() {
    "${kind}_ferry" 2 pause "$name" &&
        tests/machine/guest/pattern_check.py "$("${kind}_directory" "$name")/control.sock" "$work/console" "$fill"
}

# Ctrl-C cancels in a cluster, too. This guest's memory would need a minute.
name=slow kind=cluster
require "a machine starts" cluster_start slow "test=pattern size=4M fill=random rate=1 check=0"
await is_ready
"$ferry" migrate slow h2 --bandwidth 64K --runtime-dir "$work/run1" >"$work/said" 2>&1 &
waiting=$!
is_copied() { result 1 | jq -e '.phase == "rounds"'; }
await is_copied
says "ferry vm ls shows the migration" 0 "*slow*migrating to 'h2'*" on 1 vm ls
kill -INT $waiting
wait $waiting
check "Ctrl-C cancels its migration" grep -qz "'slow' is still running on 'h1'.*canceled" "$work/said"
cluster_end slow >/dev/null

for case in "$@"; do
    fill=${case%:*} rate=${case#*:}
    for kind in host cluster; do
        name=$kind-$fill-$rate
        require "$name starts" "${kind}_start" "$name" "test=pattern size=$size fill=$fill rate=$rate check=0"
        await is_ready
        require "it migrates without options" migrate
        sed 's/^/# /' "$work/said"
        check "the command prints the result" grep -q "^$name migrated to .* downtime .* rounds" "$work/said"
        check "both hosts have the result" await both_agree
        [ "$fill" = random ] || check "its memory was compressed" result_has '.bytes < .uncompressed_bytes'
        [ "$rate" -ge "$link" ] || check "it wasn't slowed" result_has '.throttle == 0'
        check "no byte differs" memory_is_right
        "${kind}_end" "$name" >/dev/null
    done
done
finish
