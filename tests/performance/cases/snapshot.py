"""Taking and restoring snapshots, both as standalone files and as named snapshots with disk layers."""

import contextlib
import json
import os
import resource
import shutil
import subprocess
import tempfile
import time

from harness import ANY_GUEST, BUILD, FERRY, GUEST, Case, Metric, sized
from host_memory import GuestData, bytes_of, want_memory
from link import run, wait_for

FILLED = sized({"256M": "200M", "1G": "900M", "4G": "3000M"}, {"32M": "4M"})  # RAM size: how much of it contains data
LAYER_MIB = sized(1024, 4)


class Machine:
    """A machine with a sparse 100 GiB disk that starts with `data_mib` of data."""

    def __init__(self, folder, data_mib):
        self.folder, self.disk = folder, os.path.join(folder, "disk")
        self.change(0, data_mib)
        os.truncate(self.disk, sized(100 << 30, 64 << 20))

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

    def pids(self):
        return [machine["pid"] for machine in json.loads(self.ferry("ps", "--format", "json"))]

    def start(self, test, memory, has_disk=True):
        self.ferry("run", "--name", "bench", "--detach", "--kernel", GUEST, "--append", f"test={test} exit=none", "--memory", memory,
                   *(["--disk", f"{self.disk},format=raw"] if has_disk else []))

    def start_idle(self, memory, filled, has_disk=True):
        """Starts an idle guest, and writes `filled` (such as "200M") of random data to its RAM."""
        want_memory(memory, 2)
        self.start("idle", memory, has_disk)
        wait_for(self.file("console.log"), "idle beat")
        if filled:
            GuestData(os.urandom(4 << 20), bytes_of(filled)).write(*self.pids())

    def stop(self):
        """Also stops the machine's clones."""
        self.ferry("kill", *self.ferry("ps", "-q").split())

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


def snapshot(memory):
    with machine_with_disk(0) as machine:
        machine.start_idle(memory, FILLED[memory], has_disk=False)
        path, start = os.path.join(machine.folder, "snap"), time.monotonic_ns()
        paused_ns = json.loads(machine.ferry("snapshot", "bench", path, "--format", "json"))["paused_ns"]
        result = {"snapshot_ms": (time.monotonic_ns() - start) / 1e6, "paused_ms": paused_ns / 1e6}
        machine.stop()
        before = resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime
        result["restore_ms"] = machine.timed("restore", "--detach", path)
        result["command_user_ms"] = (resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime - before) * 1000
        with open(f"/proc/{machine.pids()[0]}/schedstat", encoding="ascii") as main_thread:
            return {**result, "machine_cpu_ms": int(main_thread.read().split()[0]) / 1e6}


def layers(test):
    memory = sized("4G", "64M")
    want_memory(memory, 1)
    with machine_with_disk(LAYER_MIB) as machine:
        machine.start(test, memory)
        result = {"first_ms": machine.timed("snapshot", "bench", "first"), "first_mib": machine.disk_mib("first"),
                  "second_ms": machine.timed("snapshot", "bench", "second"), "second_mib": machine.disk_mib("second")}
        pauses = wait_for(machine.file("log"), r"(?s)paused for (\d+) us.*paused for (\d+) us")[0]
        first, second = (int(us) / 1000 for us in pauses.groups())
        result["merge_ms"] = machine.timed("snapshot", "rm", "bench", "first", "--wait")
        machine.stop()
        return {**result, "first_paused_ms": first, "second_paused_ms": second,
                "compared_ms": machine.timed("snapshot", "bench", "third")}


def reads(snapshots):
    mib = sized(256, 16)
    with machine_with_disk(mib) as machine:
        machine.start(f"blk mode=bench op=read block=4k depth=16 size={mib}M seconds={sized(2, 1)}", "64M")
        machine.stop()
        for number in range(snapshots):
            machine.change(number * 12, 4)
            machine.ferry("snapshot", "bench", f"s{number}")
        restore_ms = machine.timed("restore", "bench", f"s{snapshots - 1}", "--yes")
        os.remove(machine.file("console.log"))
        machine.ferry("start", "bench")
        return {"reads": int(wait_for(machine.file("console.log"), r"iops=(\d+) ")[0][1]), "restore_ms": restore_ms}


CASES = [
    Case("snapshot", "Saving a running machine to a snapshot file, and restoring it",
         [Metric("snapshot_ms", "ms"), Metric("paused_ms", "ms", goal=20), Metric("restore_ms", "ms"),
          Metric("command_user_ms", "ms", goal=5), Metric("machine_cpu_ms", "ms")],
         {f"ferry, {memory}": lambda memory=memory: snapshot(memory) for memory in FILLED}, guest=ANY_GUEST, rounds=5),
    Case("snapshot-layers", "Successive snapshots of a machine with 4 GiB of RAM and 1 GiB of data on a 100 GiB disk",
         [Metric("first_ms", "ms"), Metric("first_mib", "MiB"), Metric("first_paused_ms", "ms", goal=20),
          Metric("second_ms", "ms"), Metric("second_mib", "MiB"), Metric("second_paused_ms", "ms", goal=20),
          Metric("merge_ms", "ms"),  # removing the first snapshot
          Metric("compared_ms", "ms")],  # taking a third one after the machine stopped
         {"ferry, idle": lambda: layers("idle"),
          "ferry, writes 25 MB/s": lambda: layers(f"blk mode=bench op=write block=64k size={LAYER_MIB}M rate={sized(25, 1)} seconds=3000")},
         guest=ANY_GUEST, rounds=5),
    Case("snapshot-reads", "Random 4 KiB reads from a disk that was restored from a chain of 1 or 20 snapshots",
         [Metric("reads", "IOPS"), Metric("restore_ms", "ms")],
         {f"ferry, {count}": lambda count=count: reads(count) for count in sized((1, 20), (2,))}, guest=ANY_GUEST, rounds=5),
]
