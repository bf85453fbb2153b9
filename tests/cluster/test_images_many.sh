#!/bin/sh
# test: soak namespaces alone
# An image reaches 16 hosts, though one holder lies, packets are lost, and hosts fail meanwhile: the first holder, the
# store's leader, and receivers. SEED chooses these.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_images.sh
lease_times= # limited links delay renewals
election_times="--heartbeat 200ms --election 1s-2s"

seed=${SEED:-$$}
echo "# SEED=$seed"
require "16 hosts form a cluster" image_hosts_start 16 3
# Hosts 4, 5 and 6 have it: one will be lost, and one lies.
image_make "$work/disk" 8
for i in 4 5 6; do
    image_import "$i" "$work/disk" disk
done
check "three hosts have an image" await holders_are disk "h4 h5 h6"
image_damage 6 "$work/disk"
for i in $(seq 4 16); do
    link_limit "$i" 4mbit
done
for i in 1 2 3; do
    link_limit "$i" 16mbit # they also carry the store
done
ip netns exec "$net-$((7 + seed % 5))" nft add rule inet cut in ip saddr 10.77.0.4-10.77.0.16 numgen random mod 100 \< 3 drop

check "all hosts get the order" quiet on 1 image spread disk --no-wait
has_pieces() { [ "$(cat "$work/images$1"/work/receive-*/have 2>/dev/null | tr -d '\0' | wc -c)" -ge "$2" ] || is_whole "$1" "$work/disk"; }
one=$((7 + seed % 10)) other=$((7 + (seed / 10 % 9 + 1 + seed) % 10))
check "pieces arrive" await has_pieces "$one" 2
lead=$(on 1 cluster hosts --format json | jq -r '.[] | select(.role == "leader") | .name[1:]')
lead=${lead:-1}
ask=$((lead % 3 + 1))
power_off 4
power_off "$lead"
power_off "$one"
# What had arrived is damaged, as after a power failure.
for file in "$work/images$one"/work/receive-*/disk; do
    [ -f "$file" ] && dd if=/dev/urandom of="$file" bs=1M seek=1 count=4 conv=notrunc status=none
done
host_boot "$one"
await has_pieces "$other" 4
ferryd_kill "$other"
ferryd_start "$other"
host_boot "$lead"

missing() {
    for i in 1 2 3 $(seq 7 16); do
        is_whole "$i" "$work/disk" || echo "h$i"
    done
}
all_are_whole() { [ -z "$(missing)" ]; }
check "the image arrives whole on all others" await all_are_whole
all_are_known() { [ "$(holders disk "$ask" | wc -w)" = 16 ]; }
check "and the records say so" await all_are_known
on "$ask" image ls --cluster --format json >"$work/list"
check "the liar is named, and no other host" test \
    "$(jq -r '[.[0].faults[] | select(.kind == "dropped") | .text] | unique | join(",")' "$work/list")" = h6
check "receivers have passed pieces on" quiet peers disk \
    '[.peers[].sources[] | select(.bytes > 0 and .host != "h4" and .host != "h5")] | length > 13' "$ask"

if ! passing; then
    echo "# missing: $(missing | xargs)"
    on "$ask" image peers disk 2>&1 | sed 's/^/# /'
    sed 's/^/# /' "$work/list"
fi
finish
