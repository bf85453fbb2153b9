#!/bin/sh
# test: none namespaces leases
# What the cluster does, on one screen: three hosts in namespaces of their own, machines placed among
# them, one migrated while it counts, a host lost and everything back. `make demo` runs it; on a terminal
# with a table that follows. The status is 0 only when all of it was so.
. tests/lib/hosts.sh

start=$(date +%s%N)
: >"$work/story"
asked=1
painter=

seconds_since() { # of date +%s%N
    awk "BEGIN { printf \"%.1f\", ($(date +%s%N) - $1) / 1e9 }"
}

shorten() { # to 100 columns, between words
    sed -E '/.{101}/s/^(.{0,96}) .*/\1 .../'
}

table() {
    on "$asked" cluster hosts 2>/dev/null | shorten
    echo
    on "$asked" vm ls 2>/dev/null | shorten
}

paint() {
    while :; do
        picture=$(tail -n 12 "$work/story"; echo; table)
        printf '\033[H\033[2J%s\n' "$picture"
        sleep 0.3
    done
}

say() {
    line="$(seconds_since "$start") s  $*"
    echo "$line" >>"$work/story"
    [ -n "$painter" ] || echo "$line"
}

show() {
    [ -n "$painter" ] || table | sed 's/^/        /'
}

demo_end() {
    [ -n "$painter" ] && kill "$painter" 2>/dev/null
}
at_exit demo_end

must() { # WHAT COMMAND...: or it ends here
    what=$1
    shift
    await "$@" && return
    say "FAILED: $what"
    [ -n "$painter" ] && { kill "$painter"; painter=; cat "$work/story"; }
    exit 1
}

beat() { # the last second that the guest has counted, on any host
    grep -ho "beat=[0-9]*" "$work"/run*/"$counter"/console.log 2>/dev/null | tr -d 'a-z=' | sort -n | tail -1
}
counts_beyond() {
    [ "$(beat)" -gt "$1" ] 2>/dev/null
}
all_run() {
    [ "$(on "$asked" vm ls --format json | jq '[.[] | select(.state == "running")] | length')" = 4 ]
}
all_run_off() {
    all_run && ! on "$asked" vm ls --format json | jq -e ".[] | select(.host == \"$1\")" >/dev/null
}

say "Starting three hosts, each with its own network, processes and ferryd"
hosts_start 3 || must "three hosts form a cluster" false
if [ -t 1 ]; then
    paint &
    painter=$!
fi
say "Cluster formed with three voters, so it can survive losing one host"

new() {
    on 1 vm create "$@" --kernel "$guest" --append "test=idle" --memory 64M --restart always 2>"$work/output" ||
        cat "$work/output" >&2
}
counter=$(new counter --with host:h2,soft=1000)
new db-1 --label db --away label:db >/dev/null
new db-2 --label db --away label:db >/dev/null
new web >/dev/null
must "four machines run" all_run
say "Four machines are running, with db-1 and db-2 kept on separate hosts"
must "counter counts" counts_beyond 1
show

from=$(machine_field counter host)
before=$(beat)
epoch=$(machine_field counter epoch)
say "Live-migrating 'counter' from $from to h3 (its count is at $before)"
began=$(date +%s%N)
on 1 vm migrate counter --to h3 --wait >"$work/output" 2>&1 || { say "$(cat "$work/output")"; must "live migration" false; }
say "Migrated to $(machine_field counter host) in $(seconds_since "$began") s"
must "the guest keeps counting" counts_beyond $((before + 1))
must "the guest wasn't restarted" test "$(machine_field counter epoch)" = $((epoch + 1))
say "The guest kept running without a restart, and its count is now $(beat)"
show

lost=$(on 1 vm ls --format json | jq '[.[] | select(.host == "h3")] | length')
say "Cutting power to h3, which is running $lost of the machines"
began=$(date +%s%N)
power_off 3
must "all machines run elsewhere" all_run_off h3
say "All four machines are running on h1 and h2 after $(seconds_since "$began") s (host failure timeout: $lease_seconds s)"
show

say "Powering h3 back on"
host_boot 3
must "h3 is back" hosts_alive 3
say "h3 rejoined the cluster"
show

must "no machine ran twice" check_traces
say "The machines' own traces confirm that none ever ran in two places at the same time"
[ -n "$painter" ] && { kill "$painter"; wait "$painter" 2>/dev/null; painter=; printf '\n'; cat "$work/story"; }
echo "Finished in $(seconds_since "$start") s"
finish
