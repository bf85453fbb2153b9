#!/bin/sh
# test: soak lab limit=1800
# Debian's crash and drgn read the dumps of a Linux guest that uses KASLR and page table isolation, and whose memory is
# full of forged VMCOREINFO notes. The guest runs in the lab, and the debuggers outside.

if [ "${1:-}" = inside ]; then
    . tests/lib/linux.sh
    machines=web
    # The forger occupies vCPU 0, which therefore has user page tables. A byte on the disk triggers the panic on vCPU 1.
    script='modprobe pvpanic-mmio; modprobe virtio_blk; taskset 1 /forge_notes &
        until dd if=/dev/vda count=1 iflag=direct 2>/dev/null | grep -q x; do sleep 1; done
        taskset 2 sh -c "echo c >/proc/sysrq-trigger"'
    truncate -s 1M "$work/disk"
    require "a Linux guest starts" ferry run --name web --detach --kernel build/linux/vmlinuz --initrd build/forging.cpio \
        --memory 256M --cpus 2 --on-panic pause --disk "$work/disk" \
        --append "quiet pti=on cryptomgr.notests console=ttyS0 ferry.mode=cmd64=$(echo "$script" | base64 | tr -d '\n')"
    require "and forges notes" wait_line web '^forged'
    says "it's dumped while running" 0 '*"vmcoreinfo":*true*' ferry dump web "$work/running" --format json
    echo x 1<>"$work/disk"
    require "it panics" await is_state web paused
    says "and is dumped again" 0 '*"vmcoreinfo":*true*' ferry dump web "$work/panicked" --format json
    # The cores are too large for --collect.
    modprobe -a virtio_pci virtio_blk
    await test -b /dev/vda
    check "the cores are saved to the lab's disk" tar -cf /dev/vda -C "$work" running panicked
    finish
fi

. tests/lib/test.sh
release=$(basename "$(readlink build/linux/kernel)")
symbols=$(scripts/debian-package "linux-image-$release-dbg")/usr/lib/debug
vmlinux=$symbols/boot/vmlinux-$release
require "the kernel's debug symbols are available" test -s "$vmlinux"
require "the forger builds" gcc -static -O1 -D_GNU_SOURCE -o "$work/forge_notes" tests/linux/forge_notes.c
{ (cd "$work" && echo forge_notes | cpio --create --format=newc --quiet) && cat build/linux/initramfs.cpio.gz; } >"$work/initrd"
truncate -s 600M "$work/cores.tar"
subtests scripts/lab --timeout 1200 --file "$work/initrd:build/forging.cpio" \
    --qemu=-drive --qemu="file=$work/cores.tar,format=raw,if=virtio" -- "$0" inside
require "the cores arrive" tar -xf "$work/cores.tar" -C "$work" running panicked

notes() { head -c 8192 "$work/$1" | grep -a "$2"; }
for core in running panicked; do
    require "$core: memory has thousands of forged notes" test "$(grep -ac OSRELEASE=X "$work/$core")" -ge 4000
    check "$core: the core has the real one" notes $core "OSRELEASE=$release"
done
check "the kernel was relocated" notes panicked '^KERNELOFFSET=[1-9a-f]'

printf 'bt\nps\nquit\n' >"$work/commands"
says "crash shows the panicking function and the processes" 0 "* panic at *sysrq_handle_crash at *forge_notes*" \
    crash -s -i "$work/commands" "$vmlinux" "$work/panicked"
cat >"$work/trace.py" <<'END'
from drgn.helpers.linux import for_each_task, idle_task
print(prog.stack_trace(idle_task(prog, prog["panic_cpu"].counter)))
print([task.comm.string_() for task in for_each_task(prog)])
END
says "so does drgn" 0 "* panic *sysrq_handle_crash*forge_notes*" drgn -q -c "$work/panicked" -s "$vmlinux" \
    -s "$symbols/lib/modules/$release/kernel/drivers/misc/pvpanic/pvpanic.ko" "$work/trace.py"

# The panic marked CPU 0 offline, and CPU 1 stopped where it wrote to the pvpanic device.
printf 'help -r\nquit\n' >"$work/commands"
crash -s -i "$work/commands" "$vmlinux" "$work/panicked" </dev/null >"$work/registers"
cat >"$work/functions.py" <<'END'
import re, sys
for cpu, rip in re.findall(r"CPU (\d+):\n.*?RIP: (\w+)", open(sys.argv[1]).read(), re.DOTALL):
    print(f"CPU {cpu} is in {prog.symbol(int(rip, 16)).name}")
END
says "crash shows each CPU's own registers, even if one is offline" 0 "*CPU 0 is in *CPU 1 is in iowrite8" \
    drgn -q -c "$work/panicked" -s "$vmlinux" "$work/functions.py" "$work/registers"
finish
