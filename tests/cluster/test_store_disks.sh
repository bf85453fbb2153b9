#!/bin/sh
# test: check namespaces
# Three members whose disks are full, hang, fail and are lost.
. tests/lib/members.sh
ferryd=$build/tests/cluster/faulty_disk

mkdir -p "$work/data3"
if ! mount -t tmpfs -o size=40m tmpfs "$work/data3" 2>/dev/null; then
    skip_all "the whole script" "no right to mount a small tmpfs"
fi
require "a cluster of three comes up" cluster_start 3

alive() {
    kill -0 "$(member_pid "$1")" 2>/dev/null
}
member_is_gone() {
    ! alive "$1"
}
store_works() {
    store put again "$1" >/dev/null 2>&1
}
leads_not() {
    [ "$(leader)" != "$1" ]
}

# A hung disk: the leader must give up its leadership, and work again when the disk does.
history_start 14 1
sleep 1
one=$(leader)
echo stall >"$work/disk$one"
check "a leader whose disk hangs is replaced" await leads_not "$one"
sleep 2
rm "$work/disk$one"
history_end "a hung disk"

# A failed write or sync ends that member; started again it catches up.
one=$(leader)
echo fail >"$work/disk$one"
store_works 1
check "a member whose disk fails stops" await member_is_gone "$one"
rm "$work/disk$one"
check "the others go on" await store_works 2
member_start "$one"
check "it comes back" await store_works 3

# A full disk: the leader passes its leadership on, nothing is damaged, and it continues when there is free space.
leads() {
    store move-leader "m$1" >/dev/null 2>&1
    [ "$(leader)" = "$1" ]
}
is_full() {
    hub "$ferry" cluster store status --store "$(member_address 3)" --format json | jq -e .disk_full >/dev/null
}
await leads 3
dd if=/dev/zero of="$work/data3/filler" bs=1M 2>/dev/null
# The member notices it when its log has used up the segments that it has. On a busy host, the clients need long for that.
history_start 300 2
check "a member says that its disk is full" await is_full
check "and passes the leadership on" await leads_not 3
names_the_disk() { store members --format json | jq -e '.[] | select(.name == "m3") | .problems[0] | test("out of disk space")' >/dev/null; }
check "the new leader names the disk" await names_the_disk
check "and accepts writes" await store_works 5
sleep 4
check "a member with a full disk lives" alive 3
rm "$work/data3/filler"
mount --options-mode ignore -o remount,size=200m "$work/data3" # fast clients would fill it again
check "and works when there is free space again" await store_works 4
sleep 2
kill -TERM "$history_pid"
history_end "a full disk"

# An older copy of a disk. Meanwhile another one leads, who doesn't know how far this member was: the
# former leader does.
lead=$(leader)
one=$((lead % 3 + 1))
other=$((6 - lead - one))
id=$(store members --format json | jq -r ".[] | select(.name == \"m$one\") | .id")
applied() {
    hub "$ferry" cluster store status --store "$(member_address "$1")" --format json | jq .applied
}
has_all() {
    [ "$(applied "$one")" = "$(applied "$lead")" ]
}
member_kill "$one"
mkdir "$work/older"
cp -a "$work/data$one/." "$work/older"
member_start "$one"
await voters_are 3
for i in 1 2 3 4 5; do
    store put "acknowledged$i" yes >/dev/null
done
await has_all
member_kill "$one"
find "$work/data$one" -type f -delete
cp -a "$work/older/." "$work/data$one"
await leads "$other"
member_start "$one"
check "a member with an older copy of its disk stops" await member_is_gone "$one"
check "and says what to do" grep -q "lost entries.*ferry cluster store members remove $id.*rejoin" "$work/log$one"
member_start "$one"
check "it doesn't start again" await member_is_gone "$one"
check "and says why" grep -q "its disk lost data" "$work/log$one"

# A lost disk: nothing comes back under the old id, a new member takes its place.
find "$work/data$one" -type f -delete
member_start "$one"
check "an empty directory doesn't become the old member" await member_is_gone "$one"
store members remove "$id"
cluster_join "$one"
check "a new one joins in its place" await voters_are 3
same_id() {
    store members --format json | jq -e ".[] | select(.id == \"$id\")" >/dev/null
}
if same_id; then
    not_ok "with another id"
else
    ok "with another id"
fi
history_start 4 3
history_end "after the replacement"

# Alone on a full disk: clients get an error, reads continue, and so do writes when there is free space.
mkdir "$work/alone"
mount -t tmpfs -o size=40m tmpfs "$work/alone"
alone_start() {
    ip netns exec "$net-1" "$ferryd" --store-only --data "$work/alone" --name alone --listen-peer \
        127.0.0.1:7800 --listen-client 127.0.0.1:7801 --segment 8M --insecure --bootstrap >>"$work/alone.log" 2>&1 &
    alone=$!
}
alone_store() {
    ip netns exec "$net-1" "$ferry" cluster store "$@" --store 127.0.0.1:7801 --timeout 3s
}
alone_works() {
    [ "$(alone_store put one "$1" >/dev/null 2>&1 && alone_store get one)" = "$1" ]
}
alone_start
await alone_works before
dd if=/dev/zero of="$work/alone/filler" bs=1M 2>/dev/null
big=$(head -c 100000 /dev/zero | tr '\0' x)
fill() {
    count=0
    while [ "$count" -lt 300 ] && alone_store put big "$big" >/dev/null 2>"$work/output"; do
        count=$((count + 1))
    done
    grep -q "the leader's disk is full" "$work/output" || { sed 's/^/# /' "$work/output" && return 1; }
}
check "a client gets the error that the disk is full" fill
still_reads() {
    [ "$(alone_store get one)" = before ]
}
check "it can still be read" still_reads
kill -KILL "$alone"
wait "$alone" 2>/dev/null
alone_start
check "also after a crash of the member" await still_reads
rm "$work/alone/filler"
check "and written when there is free space" await alone_works after
kill -KILL "$alone"
wait "$alone" 2>/dev/null
umount "$work/alone"
finish
