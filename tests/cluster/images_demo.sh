#!/bin/sh
# test: none namespaces
# images_demo.sh [HOSTS [MIB [RATE]]]: an image spreads from one host to all others, over links of a limited rate.
# It first goes to one host alone, to compare the times. Needs root, and no KVM.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_images.sh
count=${1:-8} mib=${2:-24} rate=${3:-32mbit}

echo "Starting a cluster of $count hosts, each limited to $rate per second in both directions."
echo "An extra host, h1, only runs the store. Its link is unlimited, because store traffic doesn't scale down with the image."
image_make "$work/disk" "$mib"
image_swarm_start "$count" "$work/disk" "$rate" || exit 1
count=$((count + 1))

# Prints the milliseconds until the hosts have the image.
spread() {
    begun=$(date +%s%N)
    on 1 image spread demo --quiet "$@" >/dev/null && echo $((($(date +%s%N) - begun) / 1000000))
}

printf '\nHost h2 has an image with %s MiB of data.\n$ ferry image spread demo --host h3\n' "$mib"
alone=$(spread --host h3) || exit 1
echo "That took $alone ms."
on 1 image rm demo --cluster --host h3 >/dev/null

printf '\n$ ferry image spread demo --host-label demo\n'
spread --host-label demo >"$work/time" &
spreading=$!
while [ -t 1 ] && kill -0 "$spreading" 2>/dev/null; do
    sleep 2
    printf '\n$ ferry image peers demo\n'
    on 1 image peers demo
done
wait "$spreading" || exit 1
for i in $(seq 2 "$count"); do
    link_limit "$i" none
    is_whole "$i" "$work/disk" || { echo "The image on host h$i is corrupt." && exit 1; }
done
printf '\n$ ferry image peers demo\n'
on 1 image peers demo
copies=$(peers demo '([.peers[].sources[] | select(.host == "h2") | .bytes] | add) / (.pieces * .piece_size) * 10 | round / 10')
printf '\nCopying to all hosts took %s ms, or %s times as long as copying to one. Host h2 uploaded %s copies.\n' \
    "$(cat "$work/time")" "$(jq -n "$(cat "$work/time") / $alone * 100 | round / 100")" "$copies"
finish
