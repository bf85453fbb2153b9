"""Clones of the test guest from a template that exists, and a command in Debian with and without a cached boot."""

import contextlib
import json
import re
import time

import image
from harness import FULL_KVM, Case, Metric
from link import FILL_LIMIT, wait_for, want_memory
from snapshot import machine_with_disk


def private_kib(pid):
    """With the guest's pages that the clone has written to."""
    with open(f"/proc/{pid}/smaps_rollup", encoding="ascii") as smaps:
        return sum(map(int, re.findall(r"^Private_\w+: +(\d+)", smaps.read(), re.M)))


def clones(memory, size):
    want_memory(memory, 2)
    with machine_with_disk(16) as machine:
        machine.start(f"pattern fill=random size={size} rate=1" if size else "idle", memory)
        wait_for(machine.file("console.log"), r"pattern ready|idle beat", FILL_LIMIT)
        machine.ferry("snapshot", "bench", "ready")
        machine.stop()
        try:
            result = {"first_ms": machine.timed("clone", "performance/ready"), "one_ms": machine.timed("clone", "performance/ready"),
                      "twenty_ms": machine.timed("clone", "performance/ready", "-n", "20")}
            time.sleep(1)
            pids = [entry["pid"] for entry in json.loads(machine.ferry("ps", "--format", "json"))]
            return {**result, "private_kib": sum(map(private_kib, pids)) / len(pids)}
        finally:
            with contextlib.suppress(RuntimeError):
                machine.ferry("kill", *machine.ferry("ps", "-q").split())


def second_run():
    image.ferry("prune", "templates", "--yes")
    seconds = []
    for _ in range(2):
        start = time.monotonic()
        image.ferry("run", "debian:12", "--rm", "--", "true")
        seconds.append(time.monotonic() - start)
    return {"first_s": seconds[0], "second_s": seconds[1], "second_percent": 100 * seconds[1] / seconds[0]}


TIMES = [Metric("first_ms", "ms, with making the template"), Metric("one_ms", "ms", goal=50), Metric("twenty_ms", "ms", goal=250)]
CASES = [
    Case("clone", "Clones of an idle machine with a disk, until the command has returned",
         [*TIMES, Metric("private_kib", "KiB for each clone", goal=1024)], {"ferry": lambda: clones("128M", None)}, rounds=5),
    Case("clone-memory", "The same for a guest that has filled its memory", TIMES, {
        f"ferry, {memory}": lambda memory=memory, size=size: clones(memory, size)
        for memory, size in (("256M", "200M"), ("4G", "3000M"))}, rounds=5),
    Case("second-run", "ferry run debian --rm -- true, twice",
         [Metric("first_s", "s"), Metric("second_s", "s"), Metric("second_percent", "% of the first", goal=5)],
         {"ferry": second_run}, guest=FULL_KVM, rounds=5, begin=image.begin_debian, end=image.end,
         lab_options=image.with_lab_files(image.debian_lab)),
]
