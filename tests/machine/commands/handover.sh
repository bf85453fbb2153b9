#!/bin/sh
# test: quick kvm
# A background command moves with its machine, so that the former host holds nothing that the machine needs.
. tests/lib/migration.sh
. tests/lib/guest_program.sh
use_fake_ssh
export FERRY_RUNTIME_DIR="$work/a" FERRY_IMAGE_DIR="$work/a/.images"
mkdir -m 700 "$work/a" "$work/b" "$work/c"
start_guest_programs "$work/a" "$work/b" "$work/c"
on() { FERRY_IMAGE_DIR=$work/$1/.images at "$@"; }
move() { on "$2" ferry migrate "$1" "$3" --disks copy --downtime 30s; } # NAME SOURCE TARGET
has_log() { on "$1" ferry logs "$2" | grep -qx "$3"; }                  # HOST NAME LINE
has_lines() { [ "$(on "$1" ferry logs job | wc -l)" -gt "$2" ]; }
flows() { await has_lines "$1" "$(on "$1" ferry logs job | wc -l)"; }
is_idle() { [ -z "$(ferry_processes "$1")" ]; }

# Each burst spans several frames, so a handover can fall in the middle of a message.
require "a command runs in the background" ferry run $command_image -d --name job -- sh -c '
    i=0
    until [ -e enough ]; do
        step=$((i < 300000 ? 5000 : 1))
        seq $((i + 1)) $((i + step))
        i=$((i + step))
        sleep 0.05
    done
    echo $i >last; exit 7'
receive b --token secret
require "a slow migration starts" ferry migrate job "$place" --token secret --disks copy --bandwidth 4K --detach
require "and begins to copy" await phase_is a job rounds
require "and is canceled" ferry migrate job --cancel
check "the source still records the output" flows a
kill $receiver 2>/dev/null
wait $receiver
here=a
for there in b c a; do
    require "the machine migrates to $there" move job $here $there
    check "no process remains on $here" await is_idle $here
    check "the log grows on $there" flows $there
    here=$there
done
require "the machine is paused" ferry pause job
receive b --token secret --detach
says "a migration to ferry receive explains that the login key isn't sent" 0 "*ferry ssh*login key*" \
    ferry migrate job "$place" --token secret --disks copy --downtime 30s
check "the command of a paused machine moves too" await is_idle a
says "the former host says where to wait" 125 "*migrated*" ferry wait job
require "the machine resumes" on b ferry resume job
: >"$guest_home/enough"
says "the last host has the exit status" 7 "job: exited 7" on b ferry wait job
seq "$(cat "$guest_home/last")" >"$work/expected"
on b ferry logs job >"$work/log"
check "and the whole log, without gaps or duplicates" cmp "$work/expected" "$work/log"
says "an offline migration reports the result that stays behind" 0 "*status 7*logs --previous job*" on b ferry migrate job c --offline --disks copy
on b ferry logs --previous job >"$work/log"
check "and the log is where it says" cmp "$work/expected" "$work/log"

await_go='echo waiting; until rm go 2>/dev/null; do sleep 0.1; done'
require "a temporary machine runs" ferry run $command_image -d --rm --name brief -- sh -c "$await_go"
require "it migrates" move brief a b
check "the target has its output" await has_log b brief waiting
check "no process remains on the source" await is_idle a
: >"$guest_home/go"
check "the machine is removed when its command exits" nothing_left b brief

require "another one runs" ferry run $command_image -d --rm --name shared -- sh -c "$await_go"
require "it migrates without copying a disk" ferry migrate shared b --disks shared --downtime 30s
check "its command moves too" await has_log b shared waiting
: >"$guest_home/go"
check "and it's removed as well" nothing_left b shared

require "a service has a restart policy" ferry run $command_image -d --name service --restart on-failure -- \
    sh -c "[ ! -e failed ] || exec echo restarted; $await_go; : >failed; exit 1"
require "it migrates" move service a b
: >"$guest_home/go"
check "the target restarts it after a failure" await has_log b service restarted

secrets() { (cd "$work/a/.machines/service" && cksum command* ssh_* known_hosts*); }
has_old_secrets() { [ "$(secrets)" = "$old_secrets" ]; }
on b ferry wait service >/dev/null
for file in command ssh_key known_hosts; do echo old >>"$work/a/.machines/service/$file"; done
old_secrets=$(secrets)
require "it restarts" on b ferry start service --no-command
require "a slow return starts" on b ferry migrate service a --disks copy --bandwidth 4K --detach
require "and begins to copy" await phase_is b service rounds
require "and is canceled" on b ferry migrate service --cancel
check "the old copy keeps its command and login keys" await has_old_secrets
require "the machine returns" move service b a
for file in command ssh_key known_hosts; do
    check "which replaces $file" cmp "$work/a/.machines/service/$file" "$work/b/.machines/service/$file"
done
ferry kill service >/dev/null

results() { echo "$work/$1/.results/$2".*; } # HOST NAME
require "a job has results and a report" ferry run $command_image -d --name tied --report "$work/report" -w /root/job \
    --out "$work/result" --out "$work/tree/" -- sh -c "$await_go; echo 42 >result; echo 43 >tree/leaf; exit 3"
says "the plan says where they go" 0 "*--out*results/NAME*" ferry migrate tied b --disks copy --dry-run
says "so does the migration" 0 "*--out*results/NAME*" move tied a b
check "no process remains on the source" await is_idle a
require "the job is paused" on b ferry pause tied
require "it migrates again" move tied b c
check "no process remains on the host in between" await is_idle b
check "nor a results directory" [ -z "$(find "$work/b" -name "*tied.??????")" ]
require "the job resumes" on c ferry resume tied
rm -r "$work/c/.results" # a cleanup must not affect a running job
: >"$guest_home/job/go"
on c ferry wait tied >/dev/null 2>&1
kept=$(results c tied)
says "ferry wait prints the status and the directory" 3 "tied: exited 3*$kept" on c ferry wait tied
says "ferry logs prints it too" 0 "*$kept*" on c ferry logs tied
require "the machine is removed" on c ferry rm tied
says "its results remain" 0 "42?43" cat "$kept/out1" "$kept/out2/leaf"
check "the report at the original path says that the job moved" jq -e '.outcome == "migrated" and (.complete | not)' "$work/report"
check "the report covers all three hosts" jq -e '.complete and .exit_status == 3 and .command[0] == "sh" and
    .samples[0].migrations == 0 and .totals.migrations == 2' "$kept/report.json"
check "the source's path isn't written" [ ! -e "$work/result" ]

ferry rm tied >/dev/null
require "a temporary job reuses the name" ferry run $command_image -d --rm --name tied --out "$work/result" -- sh -c "$await_go; echo 44 >result"
require "it migrates" move tied a c
: >"$guest_home/go"
check "it's removed when its command exits" nothing_left c tied
says "both jobs' results are kept" 0 "42?44" sort "$work"/c/.results/tied.*/out1
finish
