#!/bin/sh
# test: check linux slow-in-lab boot=devices
# Stock Linux and virtio-mem: it grows, keeps a file in the new memory through a migration and a partial shrink, gets the
# memory again after a reboot, and returns it to the host.
. tests/lib/migration.sh

export FERRY_RUNTIME_DIR="$work/a"
resize() { ask grown "{\"id\": 1, \"method\": \"resize\", \"params\": {${1:+\"memory\": $(($1 << 20))}}}"; } # [MIB]
has_size() { [ "$(resize "" | jq .result.memory.actual)" = $(($1 << 20)) ]; }
resizes() { resize "$1" | jq -e .result && await has_size "$1"; }
resident() { ferry stats grown --format json | jq .memory.process_resident_bytes; }
send() { echo "$1" | socat -u - "UNIX-CONNECT:$FERRY_RUNTIME_DIR/grown/console.sock"; }
printed() { [ "$(ferry logs grown | grep -c "$1")" -ge "${2:-1}" ]; } # PATTERN [TIMES]
at_exit 'passing || ferry logs grown | tail -n 30'
in_guest() { # COMMAND
    step=$((${step:-0} + 1))
    send "$1; echo step-$step=\$?" && await printed "step-$step=[0-9]" && printed "step-$step=0"
}
# shellcheck disable=SC2016 # the guest expands these
script='echo guest-ready; while read -r line; do eval "$line"; done' \
    is_online='until [ $(awk "/MemTotal/ {print \$2}" /proc/meminfo) -gt 700000 ]; do sleep 1; done'
# File pages come from movable memory first, which is the plugged memory.
fill='for i in 1 2 3 4 5 6 7 8 9 10 11 12; do cat /bin/busybox; done >/tmp/f && md5sum /tmp/f >/tmp/sum'

ferry run --name grown --detach --kernel build/linux/vmlinuz --initrd build/linux/initramfs.cpio.gz \
    --memory 256M --max-memory 64G --append "quiet nokaslr mitigations=off cryptomgr.notests \
ferry.mode=cmd64=$(echo "$script" | base64 -w0) console=ttyS0 memhp_default_state=online_movable"
require "Linux starts" await printed guest-ready
require "it plugs 512 MiB" resizes 768
check "and writes a file there" in_guest "$is_online; $fill"
receive b
require "it migrates" ferry migrate grown "$place" --downtime 10s
FERRY_RUNTIME_DIR=$work/b
check "it unplugs all but one block" resizes 384
check "the file is intact" in_guest "md5sum -c /tmp/sum"
check "it grows again" resizes 768
send "reboot -f"
require "it reboots" await printed guest-ready 2
check "and has its memory again" in_guest "$is_online; $fill"
full=$(resident)
check "it deletes the file" in_guest "rm /tmp/f"
check "and shrinks to its boot size" resizes 256
check "which frees host memory" [ "$(resident)" -lt $((full - (8 << 20))) ]
finish
