#!/bin/sh
# test: check
# What hosts do with the volumes of storage pools, as ferryd asks them to: `ferryd __worker`.
. tests/lib/machine.sh

uuid=6f1c2a10-5d3e-4b6a-9c77-0123456789ab other=6f1c2a10-5d3e-4b6a-9c77-0123456789ac
size=$((6 << 20))
# prepare POOL-AS-JSON VOLUME SIZE [UUID]
prepare() {
    echo "{\"name\": \"m\", \"uuid\": \"${4:-$uuid}\", \"kernel\": \"/k\",
        \"volumes\": [{\"pool\": $1, \"name\": \"$2\", \"size\": $3}]}" >"$work/description"
    ferryd __worker make "$work/description"
}
undo() { # POOL-AS-JSON [UUID [KEYS]]
    echo "{\"uuid\": \"${2:-$uuid}\", \"pools\": [$1], \"keys\": \"${3:-}\"}" >"$work/removal"
    ferryd __worker remove "$work/removal"
}
space() { # POOL-AS-JSON FIELD
    echo "{\"host\": \"h1\", \"pools\": [$1]}" >"$work/facts"
    ferryd __worker space "$work/facts" | jq -r ".$2"
}

# ---- names ----
dry_run() { ferry vm create web --kernel /k --dry-run "$@"; }
check "a size gets a new volume's name" sh -c "
    ferry vm create web --kernel /k --dry-run --disk san:20G --disk san:1G |
    jq -e '.description.disks | (.[0].path | test(\"^san:web-[0-9a-f]{8}\$\")) and .[0].size == 21474836480 and .[0].path != .[1].path'"
check "another name stays" sh -c "
    ferry vm create web --kernel /k --dry-run --disk san:data,size=1G | jq -e '.description.disks[0].path == \"san:data\"'"
says "two sizes" 1 "*new volume*size=*" dry_run --disk san:20G,size=30G
says "a type that doesn't exist" 2 "*invalid pool location 'tape:1' for --host-pool: expected /DIRECTORY, *lvm:GROUP*" ferryd --host-pool san=tape:1
says "a group that can't be one" 2 "*invalid volume group name 'a/b'*" ferryd --host-pool san=lvm:a/b

# ---- directories ----
mkdir "$work/pool"
pool="{\"name\": \"data\", \"path\": \"$work/pool\", \"shared\": true}"
check "a volume in a directory" prepare "$pool" web-1f2e3d4c $size
check "has its size" [ "$(stat -c %s "$work/pool/web-1f2e3d4c")" = $size ]
echo data >"$work/pool/web-1f2e3d4c"
check "if it exists, it is enlarged" prepare "$pool" web-1f2e3d4c $((2 * size))
check "and keeps its data" grep -q data "$work/pool/web-1f2e3d4c"
check "one whose name the user has chosen" prepare "$pool" mine $size
check "the deletion of another machine" undo "$pool" $other
check "removes nothing of this one" [ -e "$work/pool/web-1f2e3d4c" ]
check "its own deletion" undo "$pool"
check "removes its volume, but not what has the user's name" [ "$(ls "$work/pool")" = mine ]
check "the free space" [ "$(space "$pool" free)" -gt 0 ]

# ---- LVM ----
group=ferrytest$$ LVM_STAND_IN=$work/lvm
for program in lvs vgs lvcreate lvextend lvremove lvchange; do
    mkdir -p "$work/bin" "$LVM_STAND_IN/$group"
    ln -s "$PWD/tests/machine/cli/lvm_stand_in.sh" "$work/bin/$program"
done
echo $((100 << 20)) >"$LVM_STAND_IN/$group/total"
PATH=$work/bin:$PATH
export LVM_STAND_IN
end_storage() {
    [ ! -e "$work/sanlock/sanlock.pid" ] || kill -KILL "$(cat "$work/sanlock/sanlock.pid")"
    for volume in /dev/"$group"/*; do
        losetup -d "$(readlink "$volume")" 2>/dev/null
    done
    rm -rf "/dev/${group:?}"
}
at_exit end_storage
if ! lvcreate --name probe --size 1048576b $group 2>/dev/null || ! lvremove $group/probe; then
    skip_all "volumes of LVM" "no right to make loop devices"
fi
tags() { cat "$LVM_STAND_IN/$group/$1.tags"; }
is_clear() { [ "$(head -c $size "/dev/$group/$1" | tr -d '\0' | wc -c)" = 0 ]; }
pool="{\"name\": \"fast\", \"type\": \"lvm\", \"path\": \"/dev/$group\", \"shared\": false}"
says "a volume of LVM says what it does" 0 "wiping the new volume, 100%" prepare "$pool" web-1f2e3d4c $size
check "has nothing of older volumes" is_clear web-1f2e3d4c
check "and is marked as the machine's" [ "$(tags web-1f2e3d4c)" = "ferry.machine=$uuid" ]
echo data >"/dev/$group/web-1f2e3d4c"
check "if it exists, it is enlarged" prepare "$pool" web-1f2e3d4c $((3 * size))
check "as far as LVM can" [ "$(blockdev --getsize64 "/dev/$group/web-1f2e3d4c")" = $((20 << 20)) ]
check "and has its own data, and no other" [ "$(tr -d '\0' <"/dev/$group/web-1f2e3d4c" | head -c 9)" = data ]
echo ferry.dirty >"$LVM_STAND_IN/$group/web-1f2e3d4c.tags"
check "one that was left half cleared" prepare "$pool" web-1f2e3d4c $size
check "is cleared" is_clear web-1f2e3d4c
check "one whose name the user has chosen, of a size that LVM must round" prepare "$pool" mine $((size - 100))
check "the free space" [ "$(space "$pool" free)" = $((72 << 20)) ]
says "too large a volume" 1 "*insufficient free space*" prepare "$pool" web-00000000 $((1 << 30))
says "an evil name" 1 "*invalid logical volume name*" prepare "$pool" ../../etc $size
check "a volume of this machine" prepare "$pool" web-11111111 $size
check "and a detached one" prepare "$pool" web-22222222 $size
check "its deletion" undo "$pool" $uuid "1f2e3d4c 11111111"
check "keeps the detached volume" [ -e "/dev/$group/web-22222222" ]
check "removes the other one" [ ! -e "/dev/$group/web-11111111" ]
check "but not what has the user's name" [ -e "/dev/$group/mine" ]
disks() { # ACTION [USE]
    echo "{\"action\": \"$1\", \"path\": \"fast:web-22222222\", \"pools\": [$pool], \"uses\": [${2:-}]}" >"$work/request"
    ferryd __worker disks "$work/request"
}
says "the detached volume is listed" 0 "*fast:web-22222222*8388608*" disks list
disks remove "{\"path\": \"/dev/mapper/$group-web--22222222\"}" >"$work/output" 2>&1
check "it stays while a machine names its device" [ -e "/dev/$group/web-22222222" ]
check "otherwise it can be deleted" disks remove
check "and is gone" [ ! -e "/dev/$group/web-22222222" ]

# ---- a group that hosts share ----
if ! command -v sanlock >/dev/null; then
    skip_all "a shared group" "sanlock isn't installed"
fi
pool="{\"name\": \"san\", \"type\": \"lvm\", \"path\": \"/dev/$group\", \"shared\": true}"
SANLOCK_RUN_DIR=$work/sanlock SANLOCK_PRIVILEGED=0
export SANLOCK_RUN_DIR SANLOCK_PRIVILEGED
mkdir "$SANLOCK_RUN_DIR"
says "without sanlock there is no volume" 1 "*sanlock daemon isn't running*" prepare "$pool" san-11111111 $size
sanlock daemon -w 0 -h 0 -l 0 -U "$(id -un)" -G "$(id -gn)" -e h1
check "sanlock runs" await sanlock client status
lvcreate --name ferry-lockspace --size $((16 << 20))b $group
sanlock client init -s "san:0:/dev/$group/ferry-lockspace:0" -o 1 >/dev/null
sanlock client init -r "san:metadata:/dev/$group/ferry-lockspace:$((8 << 20))" >/dev/null
says "a host that hasn't joined" 1 "*hasn't joined the pool's lockspace*" prepare "$pool" san-11111111 $size
check "it joins when it reports its free space" [ "$(space "$pool" free)" -gt 0 ]
check "a shared volume" prepare "$pool" san-11111111 $size
check "is cleared" is_clear san-11111111
check "and has a lease" sanlock client read -r "san:san-11111111.epoch:/dev/$group/san-11111111.epoch:$((8 << 20))"
check "that is free" sh -c '! sanlock client status | grep "^r "'
# While another process has the lease, the volume can't be removed: its host may still write.
sanlock client command -r "san:san-11111111.epoch:/dev/$group/san-11111111.epoch:$((8 << 20))" -c /bin/sleep 5 >/dev/null &
check "a machine uses it" await sh -c 'sanlock client status | grep -q "^r san:san-11111111"'
undo "$pool" &
removal=$!
check "its removal waits" [ -e "/dev/$group/san-11111111" ]
wait $removal
check "for the end of the machine" [ ! -e "/dev/$group/san-11111111" ]
check "and takes the lease with it" [ ! -e "/dev/$group/san-11111111.epoch" ]
finish
