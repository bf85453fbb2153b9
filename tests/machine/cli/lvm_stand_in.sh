#!/bin/sh
# test: none
# A stand-in for LVM's programs where the kernel has no device mapper: each volume is a loop device over a file in
# $LVM_STAND_IN/GROUP, with a link in /dev/GROUP. Called by the names of LVM's programs. It knows the options that ferry
# uses, and refuses others.
program=${0##*/} json='' fields='' size='' name='' target='' second='' add='' delete='' activate='' refresh='' test=''
while [ $# -gt 0 ]; do
    case $1 in
    --yes | --quiet | --nosuffix) ;;
    --reportformat) json=$2 && shift ;;
    --options) fields=$2 && shift ;;
    --units | --wipesignatures | --zero) shift ;;
    --size) size=${2%b} && shift ;;
    --name) name=$2 && shift ;;
    --addtag) add="$add${add:+,}$2" && shift ;;
    --deltag) delete=$2 && shift ;;
    --activate) activate=$2 && shift ;;
    --test) test=yes ;;
    --refresh) refresh=yes ;;
    -*) echo "$program: unrecognized option '$1'" >&2 && exit 3 ;;
    *) if [ -z "$target" ]; then target=$1; else second=$1; fi ;;
    esac
    shift
done
# As LVM itself.
[ $((${size:-0} % 512)) = 0 ] || { echo "  Size is not a multiple of 512. Try using $((size / 512 * 512)) or $((size / 512 * 512 + 512))." >&2 && exit 3; }
echo "$program $target $second ${name:-}${size:+ $size}" >>"$LVM_STAND_IN/log"
group=${target%%/*} volume=${target#*/}
files=$LVM_STAND_IN/$group
[ -d "$files" ] || { echo "  Volume group \"$group\" not found" >&2 && exit 5; }
bytes() { stat -c %s "$1"; }
used() { cat "$files"/*.size 2>/dev/null | awk '{ sum += $1 } END { print sum + 0 }'; }
needs_volume() { [ -e "$files/$1.img" ] || { echo "  Failed to find logical volume \"$group/$1\"" >&2 && exit 5; }; }
extents() { echo $((($1 + 4194303) / 4194304 * 4194304)); }

case $program in
vgs)
    [ -n "$json" ] || exit 0
    total=$(cat "$files/total")
    echo "{\"report\": [{\"vg\": [{\"vg_size\":\"$total\", \"vg_free\":\"$((total - $(used)))\"}]}]}"
    ;;
lvs)
    [ "$json $fields" = "json lv_name,lv_size,lv_tags" ] || exit 3
    list=''
    for image in "$files"/*.img; do
        [ -e "$image" ] || continue
        one=$(basename "$image" .img)
        list="$list${list:+,}{\"lv_name\":\"$one\", \"lv_size\":\"$(bytes "$image")\", \"lv_tags\":\"$(cat "$files/$one.tags")\"}"
    done
    echo "{\"report\": [{\"lv\": [$list]}]}"
    ;;
lvcreate)
    size=$(extents "$size")
    [ ! -e "$files/$name.img" ] || { echo "  Logical Volume \"$name\" already exists" >&2 && exit 5; }
    [ $((size + $(used))) -le "$(cat "$files/total")" ] || { echo "  Volume group \"$group\" has insufficient free space" >&2 && exit 5; }
    [ -z "$test" ] || exit 0
    # As on a real disk, the space has the data of volumes that were removed.
    tr '\0' 'x' </dev/zero | head -c "$size" >"$files/$name.img"
    echo "$size" >"$files/$name.size"
    echo "$add" >"$files/$name.tags"
    mkdir -p "/dev/$group"
    ln -s "$(losetup -f --show "$files/$name.img")" "/dev/$group/$name"
    ;;
lvextend)
    needs_volume "$volume"
    tr '\0' 'x' </dev/zero | head -c $(($(extents "$size") - $(cat "$files/$volume.size"))) >>"$files/$volume.img"
    extents "$size" >"$files/$volume.size"
    losetup -c "$(readlink "/dev/$group/$volume")"
    ;;
lvchange)
    needs_volume "$volume"
    [ -z "$delete" ] || sed -i "s/\(^\|,\)$delete\(,\|$\)/\1/; s/,$//" "$files/$volume.tags"
    [ -n "$delete$activate$refresh" ]
    ;;
lvremove)
    for volume in "$volume" "${second#*/}"; do
        [ -n "$volume" ] || continue
        needs_volume "$volume"
        losetup -d "$(readlink "/dev/$group/$volume")"
        rm "/dev/$group/$volume" "$files/$volume.img" "$files/$volume.size" "$files/$volume.tags"
    done
    ;;
*) exit 3 ;;
esac
