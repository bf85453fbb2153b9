"""The time that a stock Linux kernel takes to reach init. Without a full KVM, this case runs in the lab, where only the
ratios are meaningful."""

import os
import time

import peers
from harness import BUILD, FULL_KVM, Case, Guest, Metric, Unavailable

KERNEL = os.path.join(BUILD, "linux/vmlinuz")
INITRD = os.path.join(BUILD, "linux/initramfs.cpio.gz")
SILENCE = 300  # seconds; a nested guest in the lab can be very slow
# Use echo as init, because the work that our usual init does depends on the machine's devices.
APPEND = "console=ttyS0 quiet panic=-1 nokaslr mitigations=off cryptomgr.notests rdinit=/bin/echo init-started"


def measure(command):
    for path in (KERNEL, INITRD):
        if not os.path.exists(path):
            raise Unavailable(f"{path} is missing (make linux)")
    guest = Guest(command)
    try:
        # The first byte of output may be a kernel warning, so wait for init's. The kernel's own timestamps are no
        # substitute, since they leave out decompression and part of the early boot.
        guest.wait_for(b"init-started", SILENCE)
        return {"init_ms": (time.monotonic_ns() - guest.start) / 1e6}
    finally:
        guest.kill()


def ferry(*options):
    return lambda: measure(peers.ferry(APPEND, "256M", ["--initrd", INITRD, *options], KERNEL))


def qemu(command_of):
    return lambda: measure(command_of(peers.MICROVM_LINUX, APPEND, "256M", ["-initrd", INITRD], KERNEL))


CASES = [
    Case("linux", "Booting stock Linux to init (1 vCPU, 256 MiB, serial console)",
         [Metric("init_ms", "ms", goal=(0.6, "microvm*"))],
         {"ferry": ferry(), "microvm": qemu(peers.qemu), "microvm-only build": qemu(peers.minimal_qemu)},
         guest=FULL_KVM),
    Case("linux-resizable", "Booting stock Linux to init with the default maximums for live resizing",
         [Metric("init_ms", "ms", goal=(1.03, "fixed size"))], {"ferry": ferry("--resizable"), "fixed size": ferry()}, guest=FULL_KVM),
]
