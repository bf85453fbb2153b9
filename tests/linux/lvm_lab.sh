#!/bin/sh
# test: soak lab
# Volumes of the real LVM, which needs the kernel's device mapper: runs itself in the lab. tests/machine/cli/pools.sh has the rest.
if [ "$1" != inside ]; then
    exec scripts/lab --timeout 280 --file "$(command -v lvm || echo /usr/sbin/lvm)" -- sh tests/linux/lvm_lab.sh inside
fi
. tests/lib/machine.sh

uuid=6f1c2a10-5d3e-4b6a-9c77-0123456789ab
pool='{"name": "fast", "type": "lvm", "path": "/dev/vg0", "shared": false}'
make_group() {
    modprobe -a dm-mod loop
    truncate -s 200M "$work/disk"
    for program in lvs vgs lvcreate lvextend lvremove lvchange pvcreate vgcreate; do
        ln -sf "$(command -v lvm)" "/usr/bin/$program"
    done
    mkdir -p /etc/lvm /run/lvm /run/lock/lvm
    # There is no udev here.
    printf 'activation {\n udev_sync = 0\n udev_rules = 0\n verify_udev_operations = 1\n}\n' >/etc/lvm/lvm.conf
    device=$(losetup -f) && losetup "$device" "$work/disk" && pvcreate "$device" && vgcreate vg0 "$device"
}
prepare() { # SIZE
    echo "{\"name\": \"m\", \"uuid\": \"$uuid\", \"kernel\": \"/k\",
        \"volumes\": [{\"pool\": $pool, \"name\": \"web-1f2e3d4c\", \"size\": $1}]}" >"$work/description"
    ferryd __worker make "$work/description"
}
size() { blockdev --getsize64 /dev/vg0/web-1f2e3d4c; }

check "a volume group" make_group
check "a volume of a size that LVM must round" prepare 20000000
check "has this size" [ "$(size)" -ge 20000000 ]
check "is the machine's" sh -c "lvs -o lv_tags | grep -q 'ferry.machine=$uuid'"
check "is enlarged" prepare 40000000
check "as far as LVM can" [ "$(size)" -ge 40000000 ]
check "a guest uses it" sh -c "ferry run build/guest/testguest.elf --memory 32M --append 'test=blk mode=verify' \
    --disk /dev/vg0/web-1f2e3d4c --debug-exit </dev/null | grep -q result=pass"
echo "{\"uuid\": \"$uuid\", \"pools\": [$pool]}" >"$work/removal"
check "the machine's deletion" ferryd __worker remove "$work/removal"
check "removes it" [ ! -e /dev/vg0/web-1f2e3d4c ]
finish
