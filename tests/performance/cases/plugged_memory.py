"""The time from requesting 1 GiB of additional memory until stock Linux has all of it online. Without a full KVM, this case
runs in the lab, where only the ratios are meaningful."""

import base64
import json
import os
import socket
import statistics
import tempfile
import time

import peers
from harness import FULL_KVM, Case, Guest, Metric, Unavailable
from linux import INITRD, KERNEL, SILENCE

BOOT, ADDED = 256 << 20, 1 << 30
STEPS = 4  # a single step is too short to measure reliably, so each boot reports the median of several
# Only shell builtins, so that polling doesn't compete with the driver.
SCRIPT = f"""read _ before _ </proc/meminfo; echo guest-ready
for step in {" ".join(str(step + 1) for step in range(STEPS))}; do
    while read _ now _ </proc/meminfo; [ $((now - before)) -lt $((step * {ADDED >> 10})) ]; do read -t 0.002 _; done
    echo guest-grown-$step
done; read _"""
APPEND = ("console=ttyS0 quiet panic=-1 nokaslr mitigations=off cryptomgr.notests memhp_default_state=online_movable "
          f"ferry.mode=cmd64={base64.b64encode(SCRIPT.encode()).decode()}")


def measure(command, path, request_for, handshake=None):
    """`request_for(size)` returns the request that grows the guest to `size` bytes beyond its boot size."""
    if not os.path.exists(INITRD):
        raise Unavailable(f"{INITRD} is missing (make linux)")
    guest = Guest(command)
    try:
        guest.wait_for(b"guest-ready", SILENCE)
        with socket.socket(socket.AF_UNIX) as control:
            control.connect(path)

            def send(request):
                control.recv(65536)  # the greeting, or the previous response
                start = time.monotonic_ns()
                control.sendall(json.dumps(request).encode() + b"\n")
                return start

            if handshake:
                send(handshake)
            times = []
            for step in range(1, STEPS + 1):
                start = send(request_for(step * ADDED))
                guest.wait_for(b"guest-grown-%d" % step, SILENCE)
                times.append((time.monotonic_ns() - start) / 1e6)
            return {"online_ms": statistics.median(times)}
    finally:
        guest.kill()


def ferry():
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        options = ["--initrd", INITRD, "--max-memory", "4352M", "--name", "grow"]
        command = ["/usr/bin/env", f"FERRY_RUNTIME_DIR={directory}", *peers.ferry(APPEND, "256M", options, KERNEL)]
        return measure(command, f"{directory}/grow/control.sock",
                       lambda size: {"id": 1, "method": "resize", "params": {"memory": BOOT + size}})


def qemu():
    with tempfile.TemporaryDirectory() as directory:
        options = ["-initrd", INITRD, "-qmp", f"unix:{directory}/qmp,server=on,wait=off",
                   "-object", "memory-backend-ram,id=ram,size=4G,reserve=off", "-device", "virtio-mem-pci,id=mem,memdev=ram"]
        return measure(peers.qemu("q35", APPEND, "256M,maxmem=4352M", options, KERNEL), f"{directory}/qmp",
                       lambda size: {"execute": "qom-set", "arguments": {"path": "mem", "property": "requested-size", "value": size}},
                       handshake={"execute": "qmp_capabilities"})


CASES = [
    Case("plug-memory", "Adding 1 GiB to stock Linux with virtio-mem (1 vCPU, 256 MiB)",
         [Metric("online_ms", "ms", goal=(1.0, "q35"))], {"ferry": ferry, "q35": qemu}, guest=FULL_KVM),
]
