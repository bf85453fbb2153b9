#!/bin/sh
# test: soak lab limit=900
# virsh setmem with a Linux guest that has no agent, and therefore leaves added memory offline.
if [ -z "$LAB_HOST" ]; then
    . tests/lib/test.sh
    scripts/linux-guest || exit
    subtests scripts/lab --cpus 1 --file "$(command -v virsh)" -- "$0"
    finish
fi

. tests/lib/libvirt.sh
await_seconds=300
libvirt_serve
starts() { # NAME KERNEL-PARAMETER
    cat >"$work/$1.xml" <<END
<domain type='kvm'><name>$1</name><memory unit='MiB'>768</memory>
  <os><type>hvm</type><kernel>$root/build/linux/vmlinuz</kernel><initrd>$root/build/linux/initramfs.cpio.gz</initrd>
    <cmdline>console=ttyS0 quiet cryptomgr.notests $2 ferry.mode=cmd64=$(echo 'echo booted; sleep 1d' | base64)</cmdline></os>
  <devices><memballoon model='virtio'/></devices>
</domain>
END
    virsh "define $work/$1.xml; setmem $1 256M --config; start $1" && await has_printed "$1" '^booted'
}

require "a domain starts below its maximum" starts offline ""
says "growth that the guest ignores is an error" 1 "*left it offline*auto_online_blocks*" virsh setmem offline 768M --live
check "a smaller size is set" virsh setmem offline 512M --live
check "by unplugging memory instead of inflating the balloon" eval 'ferry info offline --format json |
    jq -e ".size.memory.actual == 512 * 1048576 and .balloon.target_bytes == .size.memory.actual"'
virsh destroy offline

require "another guest brings memory online itself" starts online memhp_default_state=online_movable
check "so it grows" virsh setmem online 768M --live
finish
