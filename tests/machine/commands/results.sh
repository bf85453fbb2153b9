#!/bin/sh
# test: check kvm
# A moved command's results stay within the target's limits, aren't lost, and can be found afterwards.
. tests/lib/migration.sh
. tests/lib/guest_program.sh
use_fake_ssh
export FERRY_RUNTIME_DIR="$work/a" FERRY_IMAGE_DIR="$work/a/.images"
mkdir -m 700 "$work/a" "$work/b" "$work/c" "$work/disks"
start_guest_programs "$work/a" "$work/b" "$work/c"
await_go='until rm go 2>/dev/null; do sleep 0.1; done'
is_idle() { [ -z "$(ferry_processes b)" ]; }

# A pipe without a reader holds up the second --out, and with it the handover.
mkfifo "$work/pipe"
require "a job exits" ferry run $command_image -d --rm --name slow --out "$work/first" --out "$work/pipe" --out "$work/lost/" -- \
    sh -c 'echo 1 >first; echo 3 >lost/file; echo 2 >pipe; exit 4'
require "and starts to copy its results" await test -e "$work/first"
require "the third one has nowhere to go" rmdir "$work/lost"
require "its guest is paused" ferry pause slow
ferry migrate slow c --disks copy --downtime 30s >"$work/migration" 2>&1 &
migration=$!
require "it arrives" await is_at c slow paused
sleep 25 & # longer than the target waits for a silent source
silence=$!
check "ferry migrate says what it's waiting for" await grep -q "transferring the command" "$work/migration"
kill $migration
wait $migration
check "an unfinished handover isn't a success" [ $? = 1 ]

require "a job has a large result" ferry run $command_image -d --name big --out "$work/large" -- \
    sh -c "$await_go; head -c 4300000 /dev/zero >large"
: >"$work/b/.results"
says "a target that can't store results rejects it" 1 "*cannot store*results*" ferry migrate big b --disks copy --downtime 30s
require "before the switchover" is_at a big running
require "and cleans up" await is_idle
rm "$work/b/.results"
receive b --token secret --detach --new-disks "$work/disks,size=4M"
require "it migrates to a receiver with a size limit" ferry migrate big "$place" --token secret --disks copy --downtime 30s
: >"$guest_home/go"
says "the job fails" 125 "big: exited 125*" at b ferry wait big
says "because of that limit" 0 "*size limit*ferry cp*" at b ferry logs big
says "which nothing exceeds" 0 "" find "$work/b/.results" -type f

require "a temporary job runs" ferry run $command_image -d --rm --name kept --out "$work/small" -- sh -c "$await_go; : >small"
require "it migrates" ferry migrate kept b --disks copy --downtime 30s
require "and loses its directory" rmdir "$work"/b/.running-kept.*
: >"$guest_home/go"
require "its machine stops" await is_idle
says "so it fails" 125 "kept: exited 125*" at b ferry wait kept
check "the machine is kept despite --rm" at b ferry start kept --no-command
at b ferry kill kept >/dev/null

mkfifo "$work/blocked"
require "another temporary job exits" ferry run $command_image -d --rm --name cut --out "$work/copied" --out "$work/blocked" \
    --out "$work/left" -- sh -c 'echo 1 >copied; echo 2 >blocked; echo 3 >left'
require "and starts to copy its results" await test -e "$work/copied"
require "its machine is killed" ferry kill cut
exec 8<>"$work/blocked"
check "but not removed" await ferry start cut --no-command
check "and is permanent from now on" ferry restart cut --no-command --timeout 0
ferry kill cut >/dev/null

require "a job with a restart policy runs" ferry run $command_image -d --name once --restart on-failure \
    --out "$work/runs" --out "$work/missing" -- sh -c "echo run >>runs; $await_go"
require "it migrates" ferry migrate once b --disks copy --downtime 30s
: >"$guest_home/go"
says "one of its results is missing" 125 "once: exited 125*are in $work/b/.results/once.*" at b ferry wait once
check "which doesn't repeat a successful command" await is_idle
for file in command exit; do
    jq '.results = "/etc"' "$work/b/once/$file.json" >"$work/forged" && cp "$work/forged" "$work/b/once/$file.json"
done
says "the machine can't choose the reported path" 125 "once: exited 125" at b ferry wait once
require "the machine is removed" at b ferry rm once
says "ferry wait still finds its results" 1 "*are in $work/b/.results/once.*" at b ferry wait once

wait $silence
require "the paused guest resumes" at c ferry resume slow
says "its second result arrives" 0 2 timeout "$await_seconds" cat "$work/pipe"
says "the target has its status, and says where the results are" 4 "slow: exited 4*previous host*" at c ferry wait slow
check "it keeps the machine, which has the missing result" await at c ferry start slow --no-command
finish
