#!/bin/sh
# test: check kvm
# A background command that the previous release started keeps depending on its first host, and ferry says so.
. tests/lib/migration.sh
. tests/lib/guest_program.sh
old=$("$root/scripts/previous-release" 2>"$work/output") || skip_all "no previous release: $(tail -n 1 "$work/output")"
use_fake_ssh
export FERRY_RUNTIME_DIR="$work/a" FERRY_IMAGE_DIR="$work/a/.images"
mkdir -m 700 "$work/a" "$work/b"
start_guest_programs "$work/a" "$work/b"
job='echo early; until rm go 2>/dev/null; do sleep 0.1; done; echo late; exit 5'
warning="*depends on this host*0.4.0*"

require "the previous release starts a command" "$old/ferry" run $command_image -d --name old -- sh -c "$job"
says "the plan warns" 0 "$warning" ferry migrate old b --disks copy --dry-run
says "so does the migration" 0 "$warning" ferry migrate old b --disks copy --downtime 30s
says "and ferry rm" 0 "$warning" ferry rm old
: >"$guest_home/go"
check "the machine still stops when its command exits" await is_at b old ended

require "this release starts a command" ferry run $command_image -d --name new -- sh -c "$job"
says "the plan warns about an old target" 0 "$warning" ferry migrate new b --ferry-path "$old/ferry" --disks copy --dry-run
says "so does the migration" 0 "$warning" ferry migrate new b --ferry-path "$old/ferry" --disks copy --downtime 30s
: >"$guest_home/go"
says "the first host has the exit status" 5 "new: exited 5" ferry wait new
says "and the output" 0 "early?late" ferry logs new
finish
