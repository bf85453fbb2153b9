"""Backups of a disk of 100 GiB to a directory: unchanged, with changes that lie together, and with scattered ones."""

import contextlib
import json
import os
import pathlib
import random
import re
import subprocess
import sys
import time

from cases.snapshot import machine_with_disk
from harness import BUILD, FERRY, LIMIT, NO_GUEST, ROOT, Case, Metric
from link import wait_for

sys.path.append(os.path.join(ROOT, "tests/lib"))
from disk_guest import SECTOR, Guest  # pylint: disable=wrong-import-position

BLOCK = 512 << 10
GIB_BLOCKS = (1 << 30) // BLOCK


def timed(*command):
    """Returns the command's output, and its milliseconds."""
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
    """A running machine that has its first backup, for all rounds of a case."""

    def __init__(self, blocks, length):
        self.data, self.stack, self.machine = (blocks, length), contextlib.ExitStack(), None

    def begin(self):
        self.machine = self.stack.enter_context(machine_with_disk(0))
        fill(self.machine.disk, *self.data)
        self.start("disks")
        wait_for(self.machine.file("console.log"), "disks ready", LIMIT)
        self.back_up()

    def start(self, test):
        """The guest's speed doesn't count, so a host without KVM uses the stand-in, and not the lab."""
        if not os.access("/dev/kvm", os.R_OK | os.W_OK):
            os.environ["LD_PRELOAD"] = os.path.join(BUILD, "tests/kvm/stand_in.so")
        self.machine.start(test, "64M")
        os.environ.pop("LD_PRELOAD", None)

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
        """The test guest only writes patterns, which compress. So it marks the blocks, and the host fills them."""
        self.write(range(0, 1 << 30, BLOCK))
        fill(self.machine.disk, GIB_BLOCKS, BLOCK)
        return self.back_up()

    def restic(self):
        fill(self.path("file"), GIB_BLOCKS, BLOCK)
        return {"backup_ms": timed("restic", "backup", "-r", self.path("repository"), "--cache-dir", self.path("cache"), self.path("file"))[1]}

    def scattered(self, count):
        self.write(random.sample(range(0, 1 << 30, 4096), count))
        return self.back_up()

    def latency(self, operation, backs_up):
        """Another guest gets the disk. Its first 256 MiB are new, so the backup has to store them."""
        machine, console = self.machine, pathlib.Path(self.machine.file("console.log"))
        with contextlib.suppress(RuntimeError):  # the last guest may have stopped by itself
            machine.stop()
        machine.ferry("rm", "bench")
        fill(machine.disk, GIB_BLOCKS // 4, BLOCK)
        self.start(f"blk mode=bench op={operation} block=4k depth=1 size=64M rate=4 seconds=4")
        while backs_up and "p99_us" not in console.read_text():
            try:
                self.back_up("--full")
            except RuntimeError:
                if "p99_us" not in console.read_text():  # else the guest has just ended
                    raise
        wait_for(str(console), r"max_us=\d+ ", LIMIT)
        wait_for(machine.file("exit.json"), "exit_status", LIMIT)
        return {name: int(value) for name, value in re.findall(r"(p50_us|p99_us|max_us)=(\d+)", console.read_text())}

    def case(self, name, title, metrics, subjects):
        return Case(name, title, metrics, subjects, guest=NO_GUEST, rounds=5, begin=self.begin, end=self.stack.close)


FULL, EMPTY, DENSE = Backups(100 * GIB_BLOCKS, 16), Backups(0, 0), Backups(GIB_BLOCKS, BLOCK)
SIZES = [Metric("read_mib", "MiB"), Metric("added_mib", "MiB")]
CASES = [
    FULL.case("backup-unchanged", "An unchanged disk of 100 GiB, of whose 204,800 blocks no two are the same",
              [Metric("backup_ms", "ms", goal=1000), *SIZES], {"ferry": FULL.back_up}),
    EMPTY.case("backup-changes", "1 GiB of random changes that lie together, beside a new file of that size",
               [Metric("backup_ms", "ms", goal=(1, "restic"))], {"ferry": EMPTY.together, "restic": EMPTY.restic}),
    DENSE.case("backup-scattered", "Writes of 4 KiB at random positions in 1 GiB of data that doesn't compress",
               [Metric("backup_ms", "ms"), *SIZES],
               {f"ferry, {count} writes": lambda count=count: DENSE.scattered(count) for count in (100, 1000)}),
    *(DENSE.case(f"backup-{operation}s", f"The latency of a guest that {operation}s 1,000 random blocks of 4 KiB a second",
                 [Metric("p50_us", "us"), Metric("p99_us", "us", goal=(1.2, "no backup")), Metric("max_us", "us")],
                 {"ferry, during backups": lambda operation=operation: DENSE.latency(operation, True),
                  "no backup": lambda operation=operation: DENSE.latency(operation, False)}) for operation in ("read", "write")),
]
