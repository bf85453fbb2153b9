#!/bin/sh
# test[newest]: soak lab -- sid,stable-backports
# test[bookworm]: soak lab -- bookworm,bookworm-security
# test[bookworm-backports]: soak lab -- bookworm-backports
# What users do first, in a lab whose kernel is that of these suites of Debian. One guest goes through all of it, so that a
# kernel costs one boot.
[ -n "$LAB_HOST" ] || exec scripts/lab --host-kernel "$1" -- "$0"
. tests/lib/migration.sh

echo "# Linux $(uname -r)"
says "doctor finds that stock kernels run" 0 "*stock kernels are supported*" at a ferry doctor
says "the test guest runs" 0 "*result=pass*" at a ferry run --kernel "$GUEST" --append test=hello --memory 32M

console() { grep -q "ferry-guest: $2" "$work/$1/linux/console.log"; }
check "stock Linux starts" at a ferry run --name linux --detach --kernel build/linux/vmlinuz \
    --initrd build/linux/initramfs.cpio.gz --memory 256M --cpus 2 --append "console=ttyS0 quiet ferry.mode=wait"
check "it boots" await console a ready
says "a snapshot" 0 "*written (disks not included)" at a ferry snapshot linux "$work/snap"
# A stopped machine would keep its name, and the one that migrates here would be refused.
at a ferry kill linux >/dev/null
check "the original is removed" at a ferry rm linux
says "a restore" 0 "linux" at b ferry restore --detach "$work/snap"
receive a
says "a migration" 0 "*linux migrated to*" at b ferry migrate linux "$place" --downtime 5s
says "the guest hears the power button" 0 "*" at a ferry stop linux
says "and ends by itself" 0 "*" at a ferry wait linux

# Two machines of one snapshot. The guest has this host's kernel, and draws a number a second.
draws='echo 6 >/proc/sys/kernel/printk; while :; do read -r id </proc/sys/kernel/random/uuid; echo "draws $id"; sleep 1; done'
drew_as_copy() { sed -n '/crng reseeded due to virtual machine fork/,$p' "$work/$1/twin/console.log" | grep -o "draws [0-9a-f-]\{36\}"; }
if [ -e /sys/bus/acpi/drivers/vmgenid ] || [ -e /sys/bus/platform/drivers/vmgenid ]; then
    check "a guest with the driver for VM generation IDs" at a ferry run --name twin --detach --kernel build/linux/host-vmlinuz \
        --initrd build/linux/initramfs.cpio.gz --memory 256M \
        --append "console=ttyS0 quiet ferry.mode=cmd64=$(echo "$draws" | base64 | tr -d '\n')"
    check "draws random numbers" await grep -q "draws " "$work/a/twin/console.log"
    check "its snapshot" at a ferry snapshot twin "$work/twin"
    at a ferry kill twin >/dev/null
    for host in a b; do
        check "a copy" at $host ferry restore --detach "$work/twin"
    done
    for host in a b; do
        check "knows that it is one" await drew_as_copy $host
        drew_as_copy $host >"$work/draws.$host"
    done
    check "they draw different numbers" sh -c '! grep -Ff "$0" "$1"' "$work/draws.a" "$work/draws.b"
    at a ferry kill twin >/dev/null
    at b ferry kill twin >/dev/null
else
    skip "two copies of a snapshot draw different numbers" "this kernel has no driver for VM generation IDs"
fi

# KVM says here what it is given and doesn't expect.
check "the host's kernel complains of nothing" sh -c '! dmesg | grep -A 20 -E "WARNING: |BUG: |Oops"'
finish
