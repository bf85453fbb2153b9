#!/bin/sh
# test: none
# debian_commands.sh IMAGE: ferry-guest in a whole Debian without QEMU's agent and without a network.
# tests/linux/debian_lab.sh starts this in the lab.
tests/linux/debian_host /srv/data || exit
chmod 755 /srv/data
TMPDIR=/srv/data
. tests/lib/migration.sh
await_seconds=1500
export FERRY_RUNTIME_DIR="$work/a" FERRY_IMAGE_DIR=/srv/data/images HOME=/root
use_fake_ssh
mkdir -m 700 "$work/b"
ln -s $FERRY_IMAGE_DIR "$work/b/.images"
has_more_than() { [ "$(stat -c %s "$work/output")" -gt "$1" ]; }
flows() { await has_more_than $(($(stat -c %s "$work/output") + 100000)); }

printf '#!/bin/sh\necho ready >/etc/from-user\n' >"$work/user-data"
echo "a file" >"$work/file"
: >"$work/output"
while [ ! -e "$work/enough" ] && head -c 40000 /dev/urandom; do sleep 3; done | tee "$work/input" |
    ferry run "$1" -i --name job --no-cache --user anna --memory 512M --disk-size 3G --net none --user-data "$work/user-data" \
        --in "$work/file" --out "$work/results/" -- sh -c 'cat file /etc/from-user >results/both; cat; exit 3' >"$work/output" &
client=$!
require "Debian runs the command" flows
says "it has no other agent" 127 "*" ferry exec job qemu-ga
says "a terminal, and another user" 0 "*/dev/pts/*/home/anna*(sudo)*" ferry exec -t -u anna job sh -c 'tty; pwd; id'
check "ferry cp" ferry cp "$work/file" job:
says "as the login user" 0 anna ferry exec job stat -c %U /home/anna/file
require "the machine migrates" ferry migrate job b --downtime 10s
check "data still flows" flows
: >"$work/enough"
wait $client
says "the status and the results arrive" 0 "3 a file?ready" echo $? "$(cat "$work/results/both")"
check "no byte is lost or repeated" cmp "$work/input" "$work/output"

FERRY_RUNTIME_DIR=$work/b
require "the stopped machine starts again" ferry start job
require "and so does the program" ferry wait --ready job
says "the command's writes are on the disk" 0 "a file?ready" ferry exec -u anna job cat results/both
check "whose journal was clean" not ferry exec job grep -i recover /run/initramfs/fsck.log
check "a snapshot freezes" ferry snapshot job one --freeze on
check "and thaws" ferry exec --timeout 5m job touch after
check "the snapshot is restored" ferry restore job one --yes
check "and thaws, too" ferry exec --timeout 5m job mkdir after
check "a disk is added" ferry set job --disk "$work/added,size=8M"
check "and works beside the other devices" ferry exec --timeout 5m job sh -c \
    'until [ -b /dev/vdc ]; do sleep 1; done; dd if=/dev/vdc of=sector count=1 conv=fsync'
says "a kernel panic has its own status" 123 "*" ferry exec --timeout 5m job sh -c 'echo c >/proc/sysrq-trigger'
finish
