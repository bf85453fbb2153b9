#!/bin/sh
# test: soak in-lab smp limit=1200
# ferry-guest in the small Linux guest, whose init starts it: the cache of booted images, a migration during a command,
# freezing, a clone and a panic.
. tests/lib/migration.sh
export FERRY_RUNTIME_DIR="$work/a"
{ cat build/linux/initramfs.cpio.gz && (cd build/guest && echo ferry-guest | cpio -o -H newc 2>/dev/null | gzip -1); } >"$work/initrd"
truncate -s 8M "$work/raw"
printf '\125\252' | dd of="$work/raw" bs=1 seek=510 conv=notrunc 2>/dev/null
require "there is an image" ferry image import "$work/raw" --name small
script=$(echo 'mkdir /var; mke2fs -q /dev/vda && mount /dev/vda /mnt && /ferry-guest root' | base64 | tr -d '\n')
once() {
    ferry run small --rm --kernel build/linux/vmlinuz --initrd "$work/initrd" --memory 128M --disk-size 8M --net none \
        --append "quiet nokaslr mitigations=off cryptomgr.notests ferry.mode=cmd64=$script" "$@"
}
timed() {
    test_read_clock
    begin=$test_now
    once -- sh -c 'uname -s; cat /proc/sys/kernel/random/uuid' </dev/null >"$work/$1" || not_ok "the $1 command runs"
    test_read_clock
    echo "# the $1 command took $((test_now - begin)) s"
}
says "a machine with a NIC needn't have an SSH server" 0 "*'plain' has no SSH server*ferry exec -it plain sh*" \
    ferry run small -d --name plain -p 8080:80 --kernel build/linux/vmlinuz --initrd "$work/initrd" --memory 128M --disk-size 8M \
    --append "quiet ferry.mode=cmd64=$script"
ferry rm --force plain 2>/dev/null
timed first
passing || finish
says "the boot is cached" 0 1 sh -c 'ferry disk ls --format json | jq "map(.template // empty) | unique | length"'
timed second
check "both commands have their own random numbers" [ "$(sort -u "$work/first" "$work/second" | wc -l)" = 3 ]

has_more_than() { [ "$(stat -c %s "$work/output")" -gt "$1" ]; }
flows() { await has_more_than $(($(stat -c %s "$work/output") + 30000)); }
: >"$work/output"
while [ ! -e "$work/enough" ] && head -c 20000 /dev/urandom; do sleep 2; done | tee "$work/input" |
    once -i --name job --out "$work/result" -- sh -c 'cat; hostname >result; exit 3' >"$work/output" &
client=$!
require "data flows" flows
receive b
require "the machine migrates" ferry migrate job "$place" --downtime 30s
check "data still flows" flows
: >"$work/enough"
wait $client
says "the status and the result arrive" 0 "3 job" echo $? "$(cat "$work/result")"
check "no byte is lost or repeated" cmp "$work/input" "$work/output"

once --name web -- sh -c 'echo ready; exec sleep 9999' </dev/null >"$work/web" 2>&1 &
client=$!
require "another command runs" await grep -q ready "$work/web"
check "a snapshot freezes" ferry snapshot web one --freeze on
check "and thaws" ferry exec --timeout 2m web mkdir /mnt/after
check "the snapshot is cloned" ferry clone web/one --name copy
says "the clone has thawed, and has its name but not the command" 1 copy \
    ferry exec --timeout 2m copy sh -c 'mkdir /mnt/after && hostname && pidof sleep'
says "the OOM killer spares ferry-guest, but not its command" 0 "-1000?0" \
    ferry exec --timeout 2m copy sh -c 'cat /proc/$PPID/oom_score_adj /proc/self/oom_score_adj'
says "an out-of-memory kill is named" 137 "*(out-of-memory):*| Out of memory: Killed process *" ferry exec --timeout 5m copy \
    sh -c 'echo 1000 >/proc/self/oom_score_adj; echo f >/proc/sysrq-trigger; exec sleep 999'
says "a panic has its own status" 123 "*kernel panic: sysrq*" ferry exec --timeout 2m web sh -c 'echo c >/proc/sysrq-trigger'
wait $client
check "also for ferry run" [ $? = 123 ]
says "which keeps the machine with --on-panic pause" 123 "*'held' was left paused*" once --name held --on-panic pause -- \
    sh -c 'modprobe pvpanic-mmio; echo c >/proc/sysrq-trigger'
check "so that it can be dumped" ferry dump held "$work/core"
finish
