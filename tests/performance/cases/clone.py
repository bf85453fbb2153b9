"""Cloning the test guest from a snapshot, and running a command in Debian with and without a cached boot."""

import re
import time

import image
from harness import ANY_GUEST, FULL_KVM, Case, Metric, sized
from snapshot import FILLED, machine_with_disk


def private_kib(pid):
    """Includes the guest pages that the clone modified."""
    with open(f"/proc/{pid}/smaps_rollup", encoding="ascii") as smaps:
        return sum(map(int, re.findall(r"^Private_\w+: +(\d+)", smaps.read(), re.M)))


def clones(memory, filled):
    """The first clone takes longer because it also creates the template."""
    with machine_with_disk(16) as machine:
        machine.start_idle(memory, filled)
        machine.ferry("snapshot", "bench", "ready")
        machine.stop()
        result = {"first_ms": machine.timed("clone", "bench/ready"), "one_ms": machine.timed("clone", "bench/ready"),
                  "twenty_ms": machine.timed("clone", "bench/ready", "-n", sized("20", "2"))}
        time.sleep(sized(1, 0))  # lets the clones touch their working set
        pids = machine.pids()
        return {**result, "private_kib": sum(map(private_kib, pids)) / len(pids)}


def second_run():
    image.ferry("prune", "templates", "--yes")
    seconds = []
    for _ in range(2):
        start = time.monotonic()
        image.ferry("run", "debian:12", "--rm", "--", "true")
        seconds.append(time.monotonic() - start)
    return {"first_s": seconds[0], "second_s": seconds[1], "second_percent": 100 * seconds[1] / seconds[0]}


TIMES = [Metric("first_ms", "ms"), Metric("one_ms", "ms", goal=50), Metric("twenty_ms", "ms", goal=250)]
CASES = [
    Case("clone", "Cloning an idle machine that has a disk", [*TIMES, Metric("private_kib", "KiB", goal=1024)],
         {"ferry": lambda: clones("128M", None)}, guest=ANY_GUEST),
    Case("clone-memory", "Cloning a machine whose RAM is mostly filled with data", TIMES,
         {f"ferry, {memory}": lambda memory=memory: clones(memory, FILLED[memory]) for memory in FILLED}, guest=ANY_GUEST, rounds=5),
    Case("second-run", "Running a command in a temporary Debian machine, without and with a cached boot",
         [Metric("first_s", "s"), Metric("second_s", "s"), Metric("second_percent", "%", goal=5)],
         {"ferry": second_run}, guest=FULL_KVM, rounds=5, begin=image.begin_debian, end=image.end,
         lab_options=image.with_lab_files(image.debian_lab)),
]
