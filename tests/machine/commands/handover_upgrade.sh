#!/bin/sh
# test: check kvm
# A background command that the previous release started keeps depending on its first host, and ferry says so.
. tests/lib/migration.sh
. tests/lib/guest_program.sh
old=$("$root/scripts/previous-release" 2>"$work/output") || skip_all "no previous release: $(tail -n 1 "$work/output")"
use_fake_ssh
export FERRY_RUNTIME_DIR="$work/a" FERRY_IMAGE_DIR="$work/a/.images"
mkdir -m 700 "$work/a" "$work/b" "$work/c"
start_guest_programs "$work/a" "$work/b" "$work/c"
job='echo early; until rm go 2>/dev/null; do sleep 0.1; done; echo late; exit 5'
warning="*shutting down this host*0.4.0*"

require "the previous release starts a command" "$old/ferry" run $command_image -d --name old -- sh -c "$job"
says "the plan warns" 0 "$warning" ferry migrate old b --disks copy --dry-run
says "so does the migration" 0 "$warning" ferry migrate old b --disks copy --downtime 30s
says "and ferry rm" 0 "$warning" ferry rm old
next_host_warns() { at b ferry migrate old c --disks copy --dry-run 2>&1 | grep -q "shutting down this host"; }
check "and the plan on the next host" await next_host_warns
says "and its migration" 0 "$warning" at b ferry migrate old c --disks copy --downtime 30s
says "and its ferry rm" 0 "$warning" at b ferry rm old
: >"$guest_home/go"
check "the machine still stops when its command exits" await is_at c old ended
says "its last host says where the exit status is" 125 "*host where the command ran*" at c ferry wait old

require "this release starts a command" ferry run $command_image -d --fixed-size --name new --report "$work/report" -- sh -c "$job"
says "the plan warns about an old target" 0 "$warning" ferry migrate new b --ferry-path "$old/ferry" --disks copy --dry-run
says "so does the migration" 0 "$warning" ferry migrate new b --ferry-path "$old/ferry" --disks copy --downtime 30s
check "without promising results on the target" [ "${says_output#*results/}" = "$says_output" ]
check "a shutdown doesn't wait for a handover" ferry stop --at-shutdown
: >"$guest_home/go"
says "the first host has the exit status" 5 "new: exited 5" ferry wait new
says "and the output" 0 "early?late*" ferry logs new

require "another command starts" ferry run $command_image -d --fixed-size --name visitor -- sh -c "$job"
PATH=$old:$PATH receive b --token secret --detach
says "a migration to an old receiver warns" 0 "$warning" ferry migrate visitor "$place" --token secret --disks copy --downtime 30s
require "the machine returns" at b "$old/ferry" migrate visitor a --ferry-path "$(command -v ferry)" --disks copy --downtime 30s
require "and migrates to an upgraded host" ferry migrate visitor c --disks copy --downtime 30s
is_idle() { [ -z "$(ferry_processes a)$(ferry_processes b)" ]; }
check "no process remains on the former hosts" await is_idle
: >"$guest_home/go"
says "the last host has the exit status" 5 "visitor: exited 5" at c ferry wait visitor
says "and the output" 0 "early?late" at c ferry logs visitor

# shellcheck disable=SC2086 # several arguments
require "a resizable machine starts" ferry run $command_image -d --name resizable -- sleep infinity
says "the plan rules out an old target" 1 "*resizable*0.4.0*--fixed-size*" ferry migrate resizable b --ferry-path "$old/ferry" --dry-run
finish
