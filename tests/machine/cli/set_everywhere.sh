#!/bin/sh
# test: quick kvm
# test[stopped]: quick kvm STATE=stopped
# test[cluster]: check kvm namespaces PLACE=cluster
# test[cluster-stopped]: check kvm namespaces PLACE=cluster STATE=stopped
# Every kind of change that `ferry set` makes reaches the guest when the command says it does, and survives migrations and restarts.

# Each row has the options, when a running machine applies them, and a condition on the output of `observe`. D is a directory.
rows() {
    cat <<'END'
--disk D/added,size=64K|now|.disks.disk3 == 64
--disk-size 128K|now|.disks.disk0 == 128
--disk disk1,size=+32K|now|.disks.disk1 == 96
--disk disk1,iops=9000|now|.process.disks[1].limits.operations_per_second == 9000
--remove disk2|now|.disks.disk2 == null
--net user,mac=02:00:00:00:00:03|now|.nics["3"] == "up"
--net net0,link=down|now|.nics["1"] == "down"
--net net0,bps=1M|now|.process.nets[0].limits.bytes_per_second == 1048576
--remove net1|now|.nics["2"] == null
--cpu-weight 250|now|.process.cpu_time.weight == 250
--disk disk0,cache=unsafe|at the next start|.process.disks[0].cache == "unsafe"
--net net0,allow=internet|at the next start|.process.nets[0].allow == ["internet"]
--cpus 2|at the next start|.cpus == 2
--memory 48M|at the next start|.memory_kib > 40000
--balloon|at the next start|.process.balloon
END
}

if [ "${PLACE:-}" = cluster ]; then
    . tests/lib/hosts.sh
    require "two hosts form a cluster" hosts_start 2 1
    cli() { on 1 "$@"; }
    create() { cli vm create web --wait --host h1 "$@" && cli set web --any-host; }
    directory() { echo "$work/run$(machine_field web 'host[1:]')/$(machine_field web uuid)"; }
    migrate() { cli migrate web "h$((3 - $(machine_field web 'host[1:]')))"; }
else
    . tests/lib/migration.sh
    use_fake_ssh
    host=a
    cli() { at $host ferry "$@"; }
    create() { cli run -d --name web "$@"; }
    directory() { echo "$work/$host/web"; }
    migrate() { cli migrate web "$(other $host)" --downtime 10s && host=$(other $host); }
fi

# Prints what the guest sees: disk sizes in KiB, and links by the last byte of their MAC addresses. Settings that are invisible
# to a guest come from the machine's process.
observe() {
    PYTHONPATH=tests/lib /usr/bin/python3 - "$(directory)" <<'END'
import json, socket, sys
import disk_guest
guest = disk_guest.Guest(sys.argv[1])
machine, *nics, _ = guest.ask("do=hardware")
with socket.socket(socket.AF_UNIX) as control:
    control.connect(f"{sys.argv[1]}/control.sock")
    control.sendall(b'{"id": 1, "method": "inspect"}\n')
    process = next(line["result"] for line in map(json.loads, control.makefile()) if "result" in line)
json.dump({"cpus": int(machine["cpus"]), "memory_kib": int(machine["memory_kib"]), "process": process,
           "disks": {name: disk[0] // 2 for name, disk in guest.disks().items()},
           "nics": {nic["mac_end"]: nic["link"] for nic in nics}}, sys.stdout)
END
}
has_booted() { grep -qs "disks ready" "$(directory)/console.log"; }
boot() { cli start web && await has_booted; }

# verify MOMENT APPLIED: exactly the rows whose time matches the pattern APPLIED are in effect.
verify() {
    require "$1: the guest responds" eval 'observe >"$work/seen"'
    while IFS='|' read -r options when condition <&3; do
        # shellcheck disable=SC2254 # it is a pattern
        case $when in $2) expected=true ;; *) expected=false ;; esac
        says "$1: $options" 0 $expected jq "$condition" "$work/seen"
    done 3<"$work/rows"
}

rows >"$work/rows"
truncate -s 64K "$work/base"
require "a machine runs" create --kernel "$build/guest/testguest.elf" --append test=disks --memory 32M \
    --disk "$work/root,size=64K" --disk "$work/overlay,base=$work/base,size=64K" --disk "$work/spare,size=64K" \
    --net user,mac=02:00:00:00:00:01 --net user,mac=02:00:00:00:00:02
await has_booted
verify "before" nothing

[ "${STATE:-}" != stopped ] || require "it stops" cli kill web
while IFS='|' read -r options when _ <&3; do
    # A single host grows a stopped machine's files immediately.
    case ${STATE:-}/${PLACE:-}/$options in
    stopped//*size=+* | stopped//--disk-size*) ;;
    stopped/*) when="at the next start" ;;
    esac
    # shellcheck disable=SC2046 # several arguments
    says "ferry set $options" 0 "web: *: effective $when*" cli set web $(echo "$options" | sed "s|D/|$work/|")
done 3<"$work/rows"

if [ "${STATE:-}" != stopped ]; then
    verify "immediately" now
    require "it migrates with pending changes" migrate
    verify "after that migration" now
    require "it stops" cli kill web
fi
require "it starts" boot
verify "after a restart" '*'
require "it migrates" migrate
verify "after a migration" '*'
require "it restarts on its new host" eval 'cli kill web && boot'
verify "after both" '*'
finish
