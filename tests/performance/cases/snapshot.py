"""Snapshots to a file, and how long a restore takes until the command has returned. Named snapshots with layers."""

import contextlib
import json
import os
import re
import resource
import shutil
import subprocess
import tempfile
import time

from harness import BUILD, FERRY, GUEST, LIMIT, Case, Metric
from link import FILL_LIMIT, run, wait_for, want_memory


def snapshot(memory, size):
    want_memory(memory, 2)
    folder = tempfile.mkdtemp(prefix="ferry-bench.", dir=BUILD)
    options = ["--runtime-dir", os.path.join(folder, "run")]
    file = os.path.join(folder, "snap")
    try:
        run(FERRY, "run", "--name", "bench", "--detach", *options, "--kernel", GUEST, "--append",
            f"test=pattern fill=random size={size} rate=1", "--memory", memory)
        wait_for(os.path.join(folder, "run/bench/console.log"), r"pattern ready", FILL_LIMIT)
        start = time.monotonic_ns()
        result = json.loads(run(FERRY, "snapshot", "bench", file, "--format", "json", *options))
        written = time.monotonic_ns()
        run(FERRY, "kill", "bench", *options)
        killed = time.monotonic_ns()
        before = resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime
        run(FERRY, "restore", "--detach", file, *options)
        restored = time.monotonic_ns()
        command = resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime - before
        machine = json.loads(run(FERRY, "ps", "--format", "json", *options))[0]["pid"]
        with open(f"/proc/{machine}/schedstat", encoding="ascii") as file:
            main_thread = int(file.read().split()[0]) / 1e6
        return {"snapshot_ms": (written - start) / 1e6, "paused_ms": result["paused_ns"] / 1e6,
                "restore_ms": (restored - killed) / 1e6,
                "command_user_ms": command * 1000, "machine_cpu_ms": main_thread}
    finally:
        subprocess.run([FERRY, "kill", "bench", *options], capture_output=True, timeout=LIMIT, check=False)
        shutil.rmtree(folder, ignore_errors=True)


class Machine:
    """A machine with a sparse disk of 100 GiB, which has data at its beginning."""

    def __init__(self, folder, data_mib):
        self.folder, self.disk = folder, os.path.join(folder, "disk")
        self.change(0, data_mib)
        os.truncate(self.disk, 100 << 30)

    def change(self, first_mib, count):
        with open(os.open(self.disk, os.O_RDWR | os.O_CREAT), "r+b") as disk:
            disk.seek(first_mib << 20)
            piece = os.urandom(1 << 20)
            for _ in range(count):
                disk.write(piece)
            os.fsync(disk.fileno())

    def ferry(self, *arguments):
        return run(FERRY, *arguments, "--runtime-dir", os.path.join(self.folder, "run"))

    def timed(self, *arguments):
        start = time.monotonic_ns()
        self.ferry(*arguments)
        return (time.monotonic_ns() - start) / 1e6

    def file(self, name):
        return os.path.join(self.folder, "run/bench", name)

    def start(self, test, memory):
        self.ferry("run", "--name", "bench", "--detach", "--kernel", GUEST, "--append", f"test={test}", "--memory", memory,
                   "--disk", f"{self.disk},format=raw")

    def stop(self):
        self.ferry("kill", "bench")

    def disk_mib(self, name):
        folder = os.path.join(self.folder, "run/.machines/bench/snapshots", name)
        return sum(os.stat(os.path.join(folder, file)).st_blocks for file in os.listdir(folder) if file[0] == "0") / 2048


@contextlib.contextmanager
def machine_with_disk(data_mib):
    os.environ.pop("FERRY_DATA_DIR", None)
    machine = Machine(tempfile.mkdtemp(prefix="ferry-bench.", dir=BUILD), data_mib)
    try:
        yield machine
    finally:
        with contextlib.suppress(RuntimeError, subprocess.SubprocessError):
            machine.stop()
        shutil.rmtree(machine.folder, ignore_errors=True)


def layers(test):
    want_memory("4G", 1)
    with machine_with_disk(1024) as machine:
        machine.start(test, "4G")
        result = {"first_ms": machine.timed("snapshot", "bench", "first"), "first_mib": machine.disk_mib("first"),
                  "second_ms": machine.timed("snapshot", "bench", "second"), "second_mib": machine.disk_mib("second")}
        with open(machine.file("log"), encoding="utf-8") as log:
            first, second = (int(us) / 1000 for us in re.findall(r"machine paused for (\d+) us", log.read()))
        result["merge_ms"] = machine.timed("snapshot", "rm", "bench", "first", "--wait")
        machine.stop()
        return {**result, "first_paused_ms": first, "second_paused_ms": second,
                "compared_ms": machine.timed("snapshot", "bench", "third")}


def reads(snapshots):
    with machine_with_disk(256) as machine:
        machine.start("blk mode=bench op=read block=4k depth=16 size=256M seconds=3", "64M")
        wait_for(machine.file("console.log"), r"result=", LIMIT)
        with contextlib.suppress(RuntimeError, subprocess.SubprocessError):
            machine.stop()
        for number in range(snapshots):
            machine.change(number * 12, 4)
            machine.ferry("snapshot", "bench", f"s{number}")
        restore_ms = machine.timed("restore", "bench", f"s{snapshots - 1}", "--yes")
        os.remove(machine.file("console.log"))
        machine.ferry("start", "bench")
        wait_for(machine.file("console.log"), r"iops=\d+ ", LIMIT)
        with open(machine.file("console.log"), encoding="utf-8") as log:
            return {"reads": int(re.search(r"iops=(\d+)", log.read())[1]), "restore_ms": restore_ms}


CASES = [
    Case("snapshot", "A snapshot to a file, and the restore of it until the command has returned", [
        Metric("snapshot_ms", "ms"), Metric("paused_ms", "ms", goal=20),
        Metric("restore_ms", "ms"), Metric("command_user_ms", "ms", goal=5),
        Metric("machine_cpu_ms", "ms, user and kernel, KVM's set-up included")], {
            f"ferry, {memory}": lambda memory=memory, size=size: snapshot(memory, size)
            for memory, size in (("256M", "200M"), ("1G", "900M"), ("4G", "3000M"))}, rounds=5),
    Case("snapshot-layers", "Two snapshots of a machine with 4 GiB of memory and a disk of 100 GiB with 1 GiB of data", [
        Metric("first_ms", "ms"), Metric("first_mib", "MiB of the disk"), Metric("first_paused_ms", "ms", goal=20),
        Metric("second_ms", "ms"), Metric("second_mib", "MiB of the disk"), Metric("second_paused_ms", "ms", goal=20),
        Metric("merge_ms", "ms to remove the first one"), Metric("compared_ms", "ms for a third one, when it is stopped")], {
            "ferry, idle": lambda: layers("idle"),
            "ferry, writes 25 MB/s": lambda: layers("blk mode=bench op=write block=64k size=1G rate=25 seconds=3000")},
         rounds=5),
    Case("snapshot-reads", "Random reads of 4 KiB from a disk that was restored from the last of its snapshots", [
        Metric("reads", "a second"), Metric("restore_ms", "ms")], {
            f"ferry, {count}": lambda count=count: reads(count) for count in (1, 20)}, rounds=5),
]
