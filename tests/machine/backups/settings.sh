#!/bin/sh
# test: check kvm network
# A machine that uses each option is backed up. Its host is wiped, and the restored machine has the same description.
. tests/lib/backup.sh
skip_all_without_taps
export FERRY_DATA_DIR="$work/data"
new() { ferry "$@" --runtime-dir "$work/new"; }
restore() { new backup restore --from "$repository" "$@"; }
# The restore chooses the paths and the disks' identities, and counts itself.
comparable() { jq -e 'del(.kernel, .initrd, .firmware_vars, .lineage, .disks[].path, .disks[].uuid, .disks[].history, .disks[].needs_consent)'; }
is_same() { grep -q '"uuid"' "$work/$1.json" && new inspect "$1" | comparable | diff "$work/$1.json" -; }
stopped() { run "$@" && ferry kill "$1" && await is_state "$1" ended; }

mkdir "$work/folder" "$work/disks"
for disk in one two three scratch initrd; do random_disk "$work/$disk"; done
truncate -s 9M "$work/two"
require "there are a network and a tap" eval 'ferry net create office --subnet 10.9.0.0/24 --no-dhcp && ip tuntap add tap7 mode tap multi_queue'
require "three machines are made" eval 'stopped full idle && stopped firmware idle && stopped gone idle'
require "one has nearly all options" ferry set full --initrd "$work/initrd" --cpus 2 --memory 64M --cpu x86-64-v2 \
    --nested --resizable --max-cpus 4 --max-memory 1G \
    --disk "$work/one,format=raw,bps=10M,iops=500,burst=1s,cache=unsafe" --disk "$work/two,format=raw,ro,sector=4096,serial=two" \
    --net user,allow=internet,allow=host,udp=5353:53,bps=1M --net tap=tap7,queues=2,mac=52:54:00:00:00:07 \
    --net "socket=$work/peer,listen" --net office,ip=10.9.0.7,open=tcp:22,router,iops=100 --publish 8080:80 \
    --screen --agent on --vsock "cid=7,socket=$work/vsock" --share "$work/folder:/srv,ro" --restart on-failure:3 \
    --cpu-weight 200 --cpu-weight 1=50 --cpu-cap 150% --cpu-slice 5ms --cpu-affinity 0 --cpu-backend own --cpu-group own \
    --io-affinity 0 --numa-node 0 --prealloc --hugepages --on-reboot exit --on-triple-fault reset --on-panic pause --debug-exit --force
require "another has the rest" ferry set firmware --firmware uefi --firmware-vars "$work/variables" --no-screen --balloon --fixed-size \
    --disk "$work/three,format=raw" --disk "$work/scratch,format=raw" --boot disk1,disk0
untried=$(ferry set --help-all | sed -n '/^Cluster options/q; s/^ \+\(-., \)\?\(--[a-z-]*\) .*/\2/p' | while read -r option; do
    case $option in --kernel | --append | --unpublish | --remove | --timeout | --disk-size | --format | --runtime-dir | --help) continue ;; esac
    grep -q -e " $option\\b" "$0" || echo "$option"
done)
check "this test has each option of a description" test -z "$untried"

says "a backup names what it leaves out" 0 "*share0 isn't in the backup*completed without share0*" ferry backup gone full --to "$repository"
ferry rm gone
require "all are backed up" ferry backup firmware --to "$repository"
for name in full firmware; do ferry inspect $name | comparable >"$work/$name.json"; done
find "$work/data" -mindepth 1 -maxdepth 1 ! -name networks -exec rm -r {} + # the new host has that network, too

says "the settings can be seen before a restore" 0 "*disk0.raw*--accept-settings: --net net0=user,*--share $work/folder:/srv,ro*--hugepages*" \
    new backup inspect full --from "$repository"
says "all machines of the host are restored, except a removed one" 0 "*'gone'*no longer on the host*" \
    restore --all --declare-dead --yes --accept-settings --disk-dir "$work/disks"
check "the first is as it was" is_same full
check "so is the second" is_same firmware
check "the disks are in the chosen directory" cmp "$work/one" "$work/disks"/full-disk0-*
says "the command can be repeated" 0 "*'full' already exists on this host*" restore --all --declare-dead --yes
says "a script has to confirm it" 1 "*running on two hosts*pass --yes*" restore --all --declare-dead </dev/null
new rm --yes full firmware >/dev/null 2>&1
check "the disks go with their machines" rmdir "$work/disks"

restore full 2>"$work/notes"
check "without consent, the machine gets nothing of the host" json_is '
    .cpu == "x86-64-v2" and .shares == null and .vsock == null and .restart == null and .tuning == null and (.force | not) and
    (.nets | all(.kind == "user" and .forward == []))' new inspect full
check "and keeps each restriction" jq -e '
    [.nets[].allow] == [["internet"], ["none"], ["none"], ["none"]] and .nets[0].limits.bytes_per_second == 1048576 and
    .disks[0].limits.operations_per_second == 500 and .disks[1].read_only and (.cpu_time | keys) == ["backend", "cap", "vcpus"]' "$work/json"
# shellcheck disable=SC2046 # the options are words
check "the printed command works" new set $(sed -n 's/.*run: ferry set //p' "$work/notes")
check "and gives it the rest" is_same full
restore full --name drill --net user --net user --net user --net office >/dev/null 2>&1
check "another --net lifts no restriction" json_is '.nets[0].allow == ["internet"] and .nets[3].open == ["tcp:22"]' new inspect drill

# ---- which machines a lost host had ----
unset FERRY_DATA_DIR
repository=$work/two-hosts
tests/lib/restic_repository.py "$repository" "$RESTIC_PASSWORD"
other() { ferry "$@" --runtime-dir "$work/other"; }
host_of() { ferry backup ls "$1" --from "$repository" --format json | jq -r '.[0].host'; }
has_restored() { json_is "map(.name) | sort == $1" new ps -a && rm -r "$work/new"; }
rm -rf "$work/new"
for name in moves goes stays unsaved; do stopped $name idle >/dev/null; done
require "a host backs up three of its machines" ferry backup moves goes stays --to "$repository" --format json
before=$(ferry backup ls stays --from "$repository" --format json | jq -r '.[0].time_ns / 1e9 | floor + 1')
await sh -c "[ \$(date +%s) -gt $before ]"
stopped late idle >/dev/null && stopped own idle >/dev/null
mkdir -m 700 "$work/other" "$work/other/.machines" && mv "$machines/moves" "$machines/own" "$work/other/.machines"
decline() { echo n | script -qec "ferry backup restore --all --declare-dead --start --from $repository --runtime-dir $work/new" /dev/null; }
says "machines are listed before they're declared dead" 1 "*  moves*running on two hosts*without confirmation*" decline
check "and declining restores none" has_restored '[]'
require "another host gets one, and backs up only its own" other backup own --to "$repository"
says "a machine that has moved isn't restored with its former host" 0 "*'moves'*moved to*'unsaved'*no backup*" \
    restore --all --host "$(host_of stays)"
check "but the others are" has_restored '["goes", "stays"]'
restore --all --host "$(host_of own)" >/dev/null 2>&1
check "it is restored with its new host" has_restored '["moves", "own"]'
ferry rm goes >/dev/null && ferry backup late --to "$repository" >/dev/null
says "--at leaves out a later machine" 0 "*'late'*no backup*as of*" restore --all --host "$(host_of stays)" --at "$(date -d "@$before" +%FT%T)"
check "and brings back one that was removed since" has_restored '["goes", "stays"]'

# ---- no clock decides: neither host has seen the other's backup ----
repository=$work/unaware
tests/lib/restic_repository.py "$repository" "$RESTIC_PASSWORD"
require "the first host backs up a machine" ferry backup stays --to "$repository"
mv "$machines/stays" "$work/other/.machines"
mv "$repository/snapshots" "$work/first" && mkdir "$repository/snapshots"
other backup own --to "$repository" >/dev/null && mv "$work"/first/* "$repository/snapshots"
says "if nothing decides, the user does" 1 "*skipping 'stays'*listed in backups * of * and * of *" restore --all --host "$(host_of own)"
check "and the other machines are restored" has_restored '["own"]'

# ---- a name that was reused after a rename ----
repository=$work/reused
tests/lib/restic_repository.py "$repository" "$RESTIC_PASSWORD"
require "a machine is backed up and renamed" eval 'ferry backup late --to "$repository" && ferry rename late retired'
require "its successor is backed up" eval 'stopped late idle && ferry backup late --to "$repository"'
says "both are restored" 0 "*two machines were named 'late'*" restore --all --declare-dead --yes
check "and the successor has the name" test "$(new inspect late | jq .uuid)" = "$(ferry inspect late | jq .uuid)"
finish
