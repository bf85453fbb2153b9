#!/bin/sh
# The time until hosts have an image that one of them has, beside libtorrent on the same links:
#   tests/performance/image_spread.sh [MIB [RATE [HOSTS...]]]
# HOSTS includes the first one. SUBJECTS=ferry or libtorrent measures only that. Needs root, and no KVM.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_images.sh
await_seconds=180
mib=${1:-8} rate=${2:-4mbit}
[ $# -gt 2 ] && shift 2 || set -- 2 5 16
subjects=${SUBJECTS:-ferry libtorrent}
peer=$root/tests/performance/torrent_peer.py
[ "$subjects" = ferry ] || /usr/bin/python3 -c 'import libtorrent' 2>/dev/null || skip_all "no python3-libtorrent"

# Only data, because a torrent has no holes.
mkdir "$work/seed"
image=$work/seed/disk
head -c "${mib}M" /dev/urandom >"$image"
printf '\125\252' | dd of="$image" bs=1 seek=510 conv=notrunc status=none
image_swarm_start "$(printf '%s\n' "$@" | sort -n | tail -n 1)" "$image" "$rate" || exit 1

# Both set `ms`, and `sent`: the bytes from the first host.
measure_ferry() { # LAST-HOST
    hosts=$(seq -f '--host h%g' 3 "$1")
    begun=$(date +%s%N)
    on 1 image spread demo --quiet --timeout 3m $hosts >/dev/null || return 1
    ms=$((($(date +%s%N) - begun) / 1000000))
    sent=0
    for i in $(seq 3 "$1"); do
        is_whole "$i" "$image" || return 1
        sent=$((sent + $(jq '[.sources[] | select(.host == "h2") | .bytes] | add // 0' "$(image_path "$i" "$image")/transfer")))
    done
    on 1 cluster api image.remove name=demo $(seq -f 'hosts=h%g' 3 "$1") >/dev/null && await holders_are demo h2
}

all_say() { [ "$(cat "$work"/torrent/said* 2>/dev/null | grep -c "^$1")" = "$2" ]; }
measure_libtorrent() { # LAST-HOST
    mkdir "$work/torrent"
    ln -s ../seed "$work/torrent/2"
    "$peer" make "$image" "$work/torrent/file"
    pids=
    for i in $(seq 2 "$1"); do
        ip netns exec "$net-$i" "$peer" run "$work/torrent/file" "$work/torrent/$i" "$subnet.$i" \
            $(seq -f "$subnet.%g" 2 "$1") >"$work/torrent/said$i" &
        pids="$pids $!"
    done
    await all_say ready $(($1 - 1))
    begun=$(date +%s%N)
    touch "$work/torrent/file.go"
    await all_say done $(($1 - 1))
    exit_status=$?
    kill $pids
    wait $pids
    ms=$((($(awk '$1 == "done" { print $2 }' "$work"/torrent/said* | sort -n | tail -n 1) - begun) / 1000000))
    sent=$(awk '$1 == "sent" { print $2 }' "$work/torrent/said2")
    rm -r "$work/torrent"
    return "$exit_status"
}

for hosts_wanted in "$@"; do
    for subject in $subjects; do
        "measure_$subject" $((hosts_wanted + 1)) || { echo "$subject has failed with $hosts_wanted hosts" && continue; }
        printf '%3s hosts, %-10s %6s ms, the first host has sent %s copies, load %s\n' "$hosts_wanted" "$subject" "$ms" \
            "$(jq -n "$sent / $mib / 104857.6 | round / 10")" "$(awk '{ print $1 }' /proc/loadavg)"
    done
done
