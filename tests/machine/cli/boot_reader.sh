#!/bin/sh
# test: check
# What an image's own system does to hand out its boot files, with files of this test in the places where it looks.
# tests/linux/debian_login.sh has the real thing.
. tests/lib/machine.sh
mkdir -p "$work/boot" "$work/dev" "$work/bin" "$work/sys/kernel/boot_params" "$work/sys/block/vda" "$work/sys/block/vdc"
echo disk0 >"$work/sys/block/vda/serial"
echo disk2 >"$work/sys/block/vdc/serial"
: >"$work/dev/null"
printf '#!/bin/sh\necho "$@" >%s/off\n' "$work" >"$work/bin/poweroff"
chmod +x "$work/bin/poweroff"
head -c 2000000 /dev/urandom >"$work/kernel"
head -c 3000000 /dev/urandom >"$work/initrd"

# read_files COMMAND-LINE INITRD-SIZE: runs the script. It leaves `output`.
read_files() {
    echo "$1" >"$work/cmdline"
    {
        head -c 540 /dev/zero
        # shellcheck disable=SC2059 # four bytes
        printf "$(printf '\\%03o\\%03o\\%03o\\%03o' $(($2 & 255)) $(($2 >> 8 & 255)) $(($2 >> 16 & 255)) $(($2 >> 24)))"
    } >"$work/sys/kernel/boot_params/data"
    rm -f "$work/off" "$work/dev/vdc"
    truncate -s 64M "$work/dev/vdc"
    # shellcheck disable=SC2016,SC2046 # for the inner shell; no option for root
    unshare --mount $([ "$(id -u)" = 0 ] || echo --map-root-user) sh -c '
        mount --bind /dev/null "$1/dev/null" && mount --bind "$1/cmdline" /proc/cmdline && mount --bind "$1/boot" /boot &&
            mount --rbind "$1/sys" /sys && mount --rbind "$1/dev" /dev && PATH=$1/bin:$PATH exec sh host/images/boot_files.sh' \
        - "$work" 2>"$work/errors"
    cp --sparse=always "$work/dev/vdc" "$work/output"
    [ "$(cat "$work/off")" = "-f -f" ]
}
is_read() { # COMMAND-LINE INITRD
    tests/machine/boot/boot_files "$work/kernel" "$2" "$1" "$work/wanted"
    truncate -s 64M "$work/wanted"
    cmp "$work/output" "$work/wanted"
}

while read -r kernel initrd what; do
    rm -f "$work"/boot/*
    cp "$work/kernel" "$work/boot/$kernel"
    cp "$work/initrd" "$work/boot/$initrd"
    line="BOOT_IMAGE=/boot/$kernel root=UUID=1 ro"
    check "$what" read_files "$line" 3000000
    check "$what: its files" is_read "$line" "$work/initrd"
done <<'END'
vmlinuz-6.1.0-1-amd64 initrd.img-6.1.0-1-amd64 Debian
vmlinuz-6.12.fc42.x86_64 initramfs-6.12.fc42.x86_64.img Fedora
vmlinuz-6.12-default initrd-6.12-default openSUSE
vmlinuz-virt initramfs-virt Alpine
END

line="BOOT_IMAGE=(hd0,gpt2)/vmlinuz-virt quiet"
check "without an initrd" read_files "$line" 0
check "without an initrd: its files" is_read "$line" /dev/null
unknown() { [ "$(head -c 1M "$work/output" | tr -d '\0' | wc -c)" = 0 ]; }
check "an initrd of another size" read_files "$line" 2999999
check "an initrd of another size: no header" unknown
check "another boot loader" read_files "quiet" 3000000
check "another boot loader: no header" unknown
finish
