"""Incremental backups of a 100 GiB disk to a local directory, and their effect on the guest's disk latency."""

import contextlib
import json
import os
import pathlib
import random
import re
import shutil
import subprocess
import time

from disk_guest import SECTOR, Guest
from harness import ANY_GUEST, FERRY, LIMIT, Case, Metric, Unavailable, sized
from link import wait_for
from snapshot import machine_with_disk

BLOCK = 512 << 10
DATA = sized(1 << 30, 4 << 20)
DATA_BLOCKS = DATA // BLOCK


def timed(*command):
    """Returns the command's output and its duration in milliseconds."""
    start = time.monotonic_ns()
    done = subprocess.run(command, env=os.environ | {"RESTIC_PASSWORD": "bench"}, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(done.stderr)
    return done.stdout, (time.monotonic_ns() - start) / 1e6


def fill(path, blocks, length):
    """Writes `length` random bytes to the beginning of each block."""
    with open(os.open(path, os.O_RDWR | os.O_CREAT), "r+b") as file:
        for block in range(blocks):
            os.pwrite(file.fileno(), os.urandom(length), block * BLOCK)
        os.fsync(file.fileno())


class Backups:
    """A running machine and its repository, which start with one backup and are shared by all subjects and rounds of a case."""

    def __init__(self, blocks, length):
        self.data, self.stack, self.machine = (blocks, length), contextlib.ExitStack(), None

    def begin(self):
        if not shutil.which("restic"):
            raise Unavailable("restic isn't installed (scripts/setup bench)")
        self.machine = self.stack.enter_context(machine_with_disk(0))
        fill(self.machine.disk, *self.data)
        self.machine.start("disks", "64M")
        wait_for(self.machine.file("console.log"), "disks ready", LIMIT)
        self.back_up()

    def path(self, name):
        return pathlib.Path(self.machine.folder, name)

    def back_up(self, *options):
        output, ms = timed(FERRY, "backup", "bench", "--to", self.path("repository"), "--runtime-dir", self.path("run"), "--format", "json",
                           *options)
        summary = json.loads(output)
        return {"backup_ms": ms, "read_mib": summary["read_bytes"] / 2**20, "added_mib": summary["added_bytes"] / 2**20}

    def write(self, offsets):
        guest = Guest(self.path("run/bench"))
        for offset in offsets:
            guest.ask(f"do=write disk=disk0 at={offset // SECTOR} count=8 value={random.getrandbits(48) | 1}")

    def together(self):
        """The test guest can only write compressible patterns, so it marks the blocks as dirty and the host fills them."""
        self.write(range(0, DATA, BLOCK))
        fill(self.machine.disk, DATA_BLOCKS, BLOCK)
        return self.back_up()

    def restic(self):
        fill(self.path("file"), DATA_BLOCKS, BLOCK)
        return {"backup_ms": timed("restic", "backup", "-r", self.path("repository"), "--cache-dir", self.path("cache"), self.path("file"))[1]}

    def scattered(self, count):
        self.write(random.sample(range(0, DATA, 4096), count))
        return self.back_up()

    def latency(self, operation, backs_up):
        """Replaces the guest, and rewrites a quarter of the data so that the backup has something to store."""
        machine, console = self.machine, pathlib.Path(self.machine.file("console.log"))
        machine.stop()
        machine.ferry("rm", "bench")
        fill(machine.disk, DATA_BLOCKS // 4, BLOCK)
        machine.start(f"blk mode=bench op={operation} block=4k depth=1 size={DATA // 16} rate=4 seconds={sized(4, 1)}", "64M")
        while backs_up and "result=" not in console.read_text():
            self.back_up("--full")
        wait_for(str(console), r"max_us=\d+ ", LIMIT)
        return {name: int(value) for name, value in re.findall(r"(p50_us|p99_us|max_us)=(\d+)", console.read_text())}

    def case(self, name, title, metrics, subjects):
        return Case(name, title, metrics, subjects, guest=ANY_GUEST, rounds=5, begin=self.begin, end=self.stack.close)


FULL, EMPTY, DENSE = Backups(sized(100, 1) * DATA_BLOCKS, 16), Backups(0, 0), Backups(DATA_BLOCKS, BLOCK)
SIZES = [Metric("read_mib", "MiB"), Metric("added_mib", "MiB")]
CASES = [
    FULL.case("backup-unchanged", "Backing up an unchanged 100 GiB disk with 204,800 distinct blocks",
              [Metric("backup_ms", "ms", goal=1000), *SIZES], {"ferry": FULL.back_up}),
    EMPTY.case("backup-changes", "Backing up 1 GiB of contiguous changes, compared with a new 1 GiB file in restic",
               [Metric("backup_ms", "ms", goal=(1, "restic"))], {"ferry": EMPTY.together, "restic": EMPTY.restic}),
    DENSE.case("backup-scattered", "Backing up random 4 KiB writes scattered over 1 GiB of incompressible data",
               [Metric("backup_ms", "ms"), *SIZES],
               {f"ferry, {count} writes": lambda count=count: DENSE.scattered(count) for count in sized((100, 1000), (5,))}),
    *(DENSE.case(f"backup-{operation}s", f"Disk latency during backups, at 1,000 random 4 KiB {operation}s per second",
                 [Metric("p50_us", "µs"), Metric("p99_us", "µs", goal=(1.2, "no backup")), Metric("max_us", "µs")],
                 {"ferry, during backups": lambda operation=operation: DENSE.latency(operation, True),
                  "no backup": lambda operation=operation: DENSE.latency(operation, False)}) for operation in ("read", "write")),
]
