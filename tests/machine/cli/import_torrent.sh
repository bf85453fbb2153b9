#!/bin/sh
# test: check kvm network
# An installer from a torrent, with a tracker and two seeds, of which each has only half of the pieces.
. tests/lib/image.sh
unset http_proxy https_proxy all_proxy
mkdir "$work/linux"
iso=$work/linux/install.iso torrent=$work/linux.torrent
{ head -c 32K /dev/zero && printf '\1CD001\1' && head -c 1M /dev/urandom; } | head -c 1M >"$iso"
echo text >"$work/linux/CHECKSUM"
python3 tests/machine/cli/torrent_tracker.py "$work/linux" 7001 7002 2>"$work/tracker" &
server=$!
require "the tracker runs" await test -s "$torrent"
seeds=
for seed in 1 2; do
    mkdir "$work/$seed"
    cp -r "$work/linux" "$work/$seed"
    dd if=/dev/zero of="$work/$seed/linux/install.iso" bs=64K count=7 seek=$((seed * 8 - 7)) conv=notrunc status=none
    aria2c --no-conf -q -V -d "$work/$seed" --listen-port=700$seed --seed-ratio=0 --enable-dht=false --enable-peer-exchange=false \
        --stop-with-process=$$ "$torrent" &
    seeds="$seeds $!"
    require "seed $seed runs" await grep -q "port=700$seed" "$work/tracker"
done

says "the size is checked first" 1 "*exceeds the * limit*" ferry image import "$torrent" --max-size 512K
head -c 200 "$torrent" >"$work/half.torrent"
says "half a torrent" 1 "*can't read the torrent*" ferry image import "$work/half.torrent"

# shellcheck disable=SC2086 # two processes
signal_seeds() { kill "-$1" $seeds; }
signal_seeds STOP
ferry image import "$torrent" --name installer >"$work/out" 2>&1 &
import=$!
is_confined() { grep -q '^Seccomp:.2' "/proc/$(pgrep -P $import -f index-out)/status"; }
check "aria2c is confined" await is_confined
signal_seeds CONT
wait $import
says "the import names the other file" 0 "*not imported: *CHECKSUM*installer" cat "$work/out"
check "the installer is complete" cmp "$iso" "$(path_of installer)"
signal_seeds KILL

check "a machine needs no second download" run new idle "$torrent" --net none --no-screen --disk "$work/new,size=1M"
says "it has the installer after its disk" 0 "true $(path_of installer)" \
    sh -c 'ferry inspect new | jq -r ".disks[1] | .read_only, .path" | xargs'
says "which can't be removed" 1 "*new*" ferry image rm installer
finish
