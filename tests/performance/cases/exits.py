"""The cost of a VM exit that the hypervisor handles in user space, timed from inside the guest."""

import os
import re

import peers
from harness import Case, Guest, Metric, sized

MODES = ("port-write", "port-read", "serial", "memory-write", "memory-read")


def append():
    return f"test=exits count={sized(os.environ.get('BENCH_EXITS', '20000'), 200)}"


def measure(command):
    guest = Guest(command)
    guest.finish()
    found = re.findall(rb"exits mode=(\S+) count=\d+ mean_ns=(\d+) best_ns=(\d+)", guest.output)
    result = {}
    for mode, mean, best in found:
        result[f"{mode.decode()}_mean_ns"] = int(mean)
        result[f"{mode.decode()}_best_ns"] = int(best)
    return result


CASES = [
    Case("exits", "Round trip of a VM exit to user space, timed by the guest",
         [Metric(f"{mode}_{kind}_ns", "ns", goal=(1.0, "microvm") if kind == "mean" else None)
          for mode in MODES for kind in ("mean", "best")],
         {"ferry": lambda: measure(peers.ferry(append())),
          "microvm": lambda: measure(peers.qemu(peers.MICROVM, append()))}),
]
