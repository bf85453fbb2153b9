#!/bin/sh
# test: quick kvm
# Every command agrees on where a machine is: while it's being sent, after it left, and when that is in doubt.
. tests/lib/migration.sh
use_fake_ssh
export FERRY_RUNTIME_DIR="$work/a"
location() { at "$1" ferry ps -a --format json | jq -r --arg name "$2" '.[] | select(.name == $name) | .location'; }
is_located() { [ "$(location "$1" "$2")" = "$3" ]; } # HOST NAME LOCATION
move() { ferry migrate "$@" --disks copy --downtime 10s; }
rejects_changes() { # WHEN PATTERN
    for words in "start web" "stop web" "restart web" "reset web" "set web --cpus 2" "rename web other" "snapshot web late" \
        "restore web early --yes" "clone web" "commit web image" "migrate web c" "migrate web c --offline" \
        "disk convert web" "disk move web/disk0 $work/moved" "backup schedule add web --to $work/backups --every 1d"; do
        # shellcheck disable=SC2086 # several words
        says "$1, 'ferry $words' is rejected" 1 "$2" ferry $words
    done
    check "$1, info works" ferry info web
    check "$1, inspect works" ferry inspect web
}
send_slowly() { ferry migrate web b --disks copy --bandwidth 16K --detach "$@" && await phase_is a web rounds; }

scribble "$work/web.img" 0 2048
cp "$GUEST" "$work/kernel"
require "a machine runs" ferry run -d --name web --kernel "$work/kernel" --append test=disks --memory 32M \
    --disk "$work/web.img" --restart unless-stopped

# ---- being sent ----
require "it's being sent" send_slowly
says "ps shows the target" 0 "*running (migrating to b)*" ferry ps
rejects_changes "during the copy" "*'web' is migrating to host 'b'*"
check "the guest can be paused" ferry pause web
check "and resumed" ferry resume web
says "the target can't be forced to start it" 1 "*still migrating to this host*" at b ferry start --force web
pid_of_web() { ferry ps --format json | jq '.[] | select(.state == "running") | .pid'; }
old_pid=$(pid_of_web)
kill -KILL "$old_pid"
has_restarted() { pid=$(pid_of_web) && [ "${pid:-$old_pid}" != "$old_pid" ]; }
check "a crash during the copy leaves no doubt, so the machine restarts" await has_restarted
require "the target cleans up" await is_located b web ""

ferry kill web >/dev/null
require "it's being sent offline" send_slowly --offline
says "ps still shows it as stopped" 0 "*stopped (migrating to b)*" ferry ps -a
rejects_changes "during an offline copy" "*'web' is migrating to host 'b'*"
says "its guest can't be forced to boot" 1 "*'web' is migrating to host 'b'*" ferry resume --force web
ferry migrate web --cancel
await is_at a web ended
require "the target cleans up" await is_located b web ""
ASAN_OPTIONS=$ASAN_OPTIONS:detect_leaks=0 strace -o /dev/null -e inject=pidfd_open:signal=KILL ferry migrate web b --offline --disks copy
require "an offline migration's command dies before the copy starts" is_located a web sending
check "it can still be canceled" ferry migrate web --cancel
check "which frees the machine" await is_located a web here
says "a canceled migration keeps the user's stop" 0 "" ferry start --at-boot

# ---- migrated ----
ferry start web >/dev/null
require "it migrates" move web b
rm -r "$work/a/web" # as a reboot does
says "ps shows where it went after a reboot" 0 "*web *migrated to b*" ferry ps -a
rejects_changes "after the migration" "*'web'*was migrated to host 'b'*"
for words in "logs web" "migrate web --status" "wait web" "console web" "stats web" "why web" "kill web"; do
    # shellcheck disable=SC2086 # several words
    says "'ferry $words' names the new host" 1 "*'web'*was migrated to host 'b'*" ferry $words
done
says "its name is still taken" 1 "*old copy*" ferry run -d --name web --kernel "$GUEST"
echo damaged >"$work/kernel"
says "a forced start fails" 1 "*kernel*" ferry start --force web
cp "$GUEST" "$work/kernel"
check "which doesn't bring the machine back" is_located a web migrated
says "or change its disk's state" 0 "*web/disk0* old *" ferry disk ls
check "so the machine can return" at b move web a
check "a forced start that succeeds" at b ferry start --force web
at b ferry kill web >/dev/null
check "is recorded" is_located b web here
ferry kill web >/dev/null

# ---- in doubt ----
echo nonsense >"$work/a/.machines/web/migration"
says "a damaged record counts as in doubt" 0 "*web *in doubt*" ferry ps -a
rejects_changes "in doubt" "*'web' to another host*may be running*Check*"
says "a boot reports the doubt" 1 "*may be running*--force web" ferry start --at-boot
rm "$work/a/.machines/web/migration"
ferry ps -a >/dev/null
check "a lookup creates no files, which would obstruct a removal" [ ! -e "$work/a/.machines/web/migration" ]

# ---- temporary machines ----
truncate -s 1M "$work/raw" && printf '\125\252' | dd of="$work/raw" bs=1 seek=510 conv=notrunc status=none
ferry image import -q "$work/raw" --name tiny >/dev/null
run_job() { ferry run tiny --kernel "$GUEST" --append test=disks --rm -d --no-wait --memory 32M --disk-size 8M --net none "$@"; }
require "a temporary machine runs" run_job --name job
require "it migrates" move job b
check "the source has freed its name" is_located a job ""
check "and deleted its disks" [ ! -e "$work/a/.machines/job" ]
check "it can come back" at b move job a
ferry kill job >/dev/null
check "and is still temporary" await is_located a job ""

require "a temporary machine has a user's file" run_job --name owner --disk "$work/own.img,size=1M"
require "it migrates" move owner b
says "the source remembers that the file is out of date" 1 "*old copy*" run_job --disk "$work/own.img"
at b ferry kill owner >/dev/null
check "and the target keeps the latest data" is_located b owner here

require "a temporary machine has a disk on shared storage" run_job --name sharer
disk=$(first_disk a sharer)
receive b
require "it migrates" ferry migrate sharer "$place" --disks shared --downtime 10s
check "the source keeps the disk that the target is using" [ -e "$disk" ]
check "and the machine's logs" ferry logs --vmm sharer

mkdir "$work/nfs"
run seeded disks --disk "$work/raw,ro" --disk "$work/seeded.img,size=1M" >/dev/null
require "a machine's disks are copied to shared storage" move seeded b --new-disks "$work/nfs"
require "the next host shares them" at b ferry migrate seeded c --disks shared --downtime 10s
require "at that path" [ "$(dirname "$(first_disk c seeded)")" = "$work/nfs" ]
end_machine c seeded
check "the old copy can be removed" at b ferry rm seeded
check "without the files that the machine still needs" at c ferry start seeded

doomed_source() { PATH=$DEFECTS:$PATH FERRY_FAILURE_POINT=source-after-commit:kill run_job --name doubtful; }
require "another one shares its disk" doomed_source
receive b
says "its process dies at the switchover" 1 "*interrupted*may be running*" ferry migrate doubtful "$place" --disks shared --downtime 10s
require "the machine arrives" await is_at b doubtful running
end_machine b doubtful
says "the copy in doubt can't be removed along with the only disk" 1 "*would delete*only copy*" ferry rm -f --yes doubtful

require "a third one shares its disk" run_job --name waiting
export PATH="$DEFECTS:$PATH" FERRY_FAILURE_POINT=target-before-start:kill
receive b
says "its target dies at the switchover" 1 "*" ferry migrate waiting "$place" --disks shared --downtime 10s
require "which leaves it in doubt" is_located a waiting in-doubt
says "its removal is rejected as well" 1 "*would delete*only copy*" ferry rm -f --yes waiting
check "without killing the guest" ferry resume --force waiting
finish
