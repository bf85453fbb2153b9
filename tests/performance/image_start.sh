#!/bin/sh
# The time from `ferry vm create` until the guest has read a part of its disk, on a host that has the image and on one
# that has nothing of it:
#   tests/performance/image_start.sh [DATA-MIB [READ-MIB [RATE]]]
# The guest reads one request after the other, and does nothing else. Needs root and KVM.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_images.sh
mib=${1:-512} read=${2:-64} rate=${3:-1gbit}
part="offset=$((mib / 2))M size=${read}M"

mkdir "$work/pool"
head -c "${mib}M" /dev/urandom >"$work/disk"
printf '\125\252' | dd of="$work/disk" bs=1 seek=510 conv=notrunc status=none
"$ferry" run "$guest" --memory 64M --disk "$work/disk" --append "test=blk mode=write $part" --runtime-dir "$work/run" \
    >/dev/null || exit 1
lease_times=
for i in 1 2 3; do
    facts "$i" --host-pool "disks=$work/pool" --host-dir "operator=$(dirname "$guest")"
done
image_hosts_start 3 1 && image_import 2 "$work/disk" demo && await holders_are demo h2 || exit 1
rm "$work/disk"
tc -n "$net-2" qdisc add dev eth0 root tbf rate "$rate" burst 256k latency 5ms

measure() { # I: prints milliseconds
    sync -f "$work"
    begun=$(date +%s%N)
    HOME=$work FERRY_IMAGE_DIR=$work/none on 1 vm create guest --image demo --host "h$1" --kernel "$guest" --net none \
        --append "test=blk mode=check $part exit=none" --memory 64M --disk-size "${mib}M" >/dev/null 2>&1
    until grep -qs "result=pass" "$work/run$1"/*/console.log; do
        [ $(($(date +%s%N) - begun)) -lt 60000000000 ] || return 1
        sleep 0.02
    done
    echo $((($(date +%s%N) - begun) / 1000000))
}

for round in 1 2 3; do
    with=$(measure 2) && on 1 vm delete guest --wait >/dev/null || exit 1
    without=$(measure 3) && await holders_are demo "h2 h3" && on 1 vm delete guest --wait >/dev/null || exit 1
    on 1 image rm demo --cluster --host h3 >/dev/null
    echo "with the image $with ms, without it $without ms, ratio $(jq -n "$without / $with * 100 | round / 100")," \
        "load $(awk '{ print $1 }' /proc/loadavg)"
done
