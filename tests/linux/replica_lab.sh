#!/bin/sh
# test: soak lab limit=1200
# A Linux guest writes to a database until its host loses power. After the failover to its replica, it checks its file system
# and its database. Runs itself in the lab.
. tests/lib/database_guest.sh
if [ "$1" != inside ]; then
    set -e
    tools=$(mktemp -d)
    trap 'rm -rf "$tools"' EXIT
    database_guest_make "$tools"
    scripts/lab --timeout 1100 --file "$tools:/database" -- sh "$0" inside
    exit
fi
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
cp build/linux/vmlinuz /database/initrd "$work/ssd1"
"$ferry" image import /database/disk --name ext4 --image-dir "$work/images1" --quiet >/dev/null
require "two hosts and a witness form a cluster" replica_hosts_start

console() { on 3 vm logs db | tr -d '\r'; }
committed() { console | grep -c '^committed [0-9]'; }
has_committed() { [ "$(committed)" -ge "$1" ]; }
shows() { console | grep -q "$1"; }
replica_time() { jq .time_ms "$work"/ssd2/.replicas/*/state; }
is_replicated_since() { [ "$(replica_time)" -gt "${1}000" ] && replica_is db current h2; } # SECONDS

require "Linux runs from an image" await quiet on 1 vm create db --wait --timeout 200s --image ext4 --pool ssd --memory 256M \
    --kernel ssd:vmlinuz --initrd ssd:initrd --append "$database_command_line" --agent on --replica h2
require "and writes to its database" await has_committed 20
rows=$(committed)
require "the replica is up to date" await is_replicated_since $(($(date +%s) + 1))
power_off 1
require "the machine fails over" await runs_on db h2
check "its file system is clean" await shows '^fsck passed'
check "its database is consistent" await shows '^database ok 1 [0-9]'
check "and has every row from before the last update" [ "$(console | sed -n 's/^database ok 1 //p')" -ge "$rows" ]
invariant "no machine ran twice" check_traces
finish
