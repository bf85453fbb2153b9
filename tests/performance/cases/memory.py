"""The hypervisor's memory overhead, which excludes the guest's RAM."""

import os
import subprocess
import tempfile

import peers
from harness import ANY_GUEST, KVM, Case, Guest, Metric, Unavailable, memory_of, output_of, sized

RAM = 128 << 20
DISK_BYTES = 16 << 20
TAPS = {"ferry": f"fb{os.getpid() % 100000}a", "microvm": f"fb{os.getpid() % 100000}b"}
NEEDS = sized(KVM, ANY_GUEST)  # an emulated CPU would add to the memory usage
state = {"disk": None}


def begin():
    with tempfile.NamedTemporaryFile(prefix="ferry-bench-disk-", delete=False) as disk:
        disk.truncate(DISK_BYTES)
        state["disk"] = disk.name
    if any(subprocess.call(["ip", "tuntap", "add", "dev", tap, "mode", "tap"]) for tap in TAPS.values()):
        raise Unavailable("creating a tap device requires root")


def end():
    os.unlink(state["disk"])
    for tap in TAPS.values():
        output_of("ip", "link", "delete", tap)


def ferry(append, *options):
    net = ["--net", f"tap={TAPS['ferry']}"]
    return peers.ferry(append, options=["--disk", state["disk"], *net, *options])


def microvm(append):
    net = ["-netdev", f"tap,id=net,ifname={TAPS['microvm']},script=no,downscript=no,vhost=off",
           "-device", "virtio-net-pci,netdev=net,romfile="]
    # A killed ferry's io_uring can hold its lock on the disk for a moment longer.
    return peers.qemu(peers.MICROVM_PCI, append, options=[
        "-drive", f"file={state['disk']},file.locking=off,format=raw,if=none,id=disk", "-device", "virtio-blk-pci,drive=disk",
        "-device", "virtio-serial-pci", "-chardev", "null,id=console", "-device", "virtconsole,chardev=console", *net])


def measure(command_of):
    """Measures an idle guest, and then one that is reading and writing its disk."""
    result = {}
    for name, append, until in (("idle", "test=idle", rb"idle beat=2"), ("disk", "test=blk mode=loop", rb"blk loop req")):
        guest = Guest(command_of(append))
        try:
            guest.wait_for(until)
            total, largest = memory_of(guest.pid, RAM)
        finally:
            guest.kill()
        for key in ("pss", "private", "rss"):
            result[f"{name}_{key}_kib"] = total[key]
        result[f"{name}_parts"] = largest
    return result


CASES = [
    Case("memory", "Memory overhead of a machine with 1 vCPU, 128 MiB of RAM, a disk, a NIC and a console",
         [Metric("idle_pss_kib", "KiB", goal=2048), Metric("idle_private_kib", "KiB"), Metric("idle_rss_kib", "KiB"),
          Metric("disk_pss_kib", "KiB", goal=2048), Metric("disk_private_kib", "KiB")],
         {"ferry": lambda: measure(ferry), "microvm": lambda: measure(microvm)}, guest=NEEDS, rounds=5, begin=begin, end=end),
    Case("memory-screen", "Memory overhead of a machine that also has a screen",
         [Metric("idle_pss_kib", "KiB", goal=3072), Metric("idle_private_kib", "KiB")],
         {"ferry": lambda: measure(lambda append: ferry(append, "--screen"))}, guest=NEEDS, rounds=5, begin=begin, end=end),
]
