#!/usr/bin/env python3
# test: check kvm cpu -- --sample 8
# test[lost-response]: check kvm -- backup --replay 'fail command ferry ferry-repo sendmsg - 2'
# test[lost-request]: check kvm -- migrate --replay 'fail machine ferry-machine migrate sendto - 2'
# test[unflushed]: check kvm -- set --replay 'fail command ferry ferry fsync /a-data/machines/db 2'
# test[all]: soak kvm cpu limit=14400
"""Runs each everyday command again and again. Each time, one system call fails, or its process is killed before the call.

disturb.c does that in the command, in the machine's process, in a migration's target, and in all of their helpers. The rules:

- No process crashes, hangs or stays behind.
- The status 0 means that the command is done. A failure has a message.
- A machine runs on, unless the command stops it or its own process was killed. A command that leaves it off says so.
- A machine never runs twice, and its disk keeps its data.
- After a failure, the same command works, perhaps after a step that ferry's message names.

A failure ends with the options that replay it.
"""

import argparse
import collections
import contextlib
import fcntl
import hashlib
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[3]
sys.path.insert(0, str(ROOT / "tests/lib"))

# pylint: disable=wrong-import-position
import restic_repository
import stand_in
from disk_guest import SECTOR, Guest, fill, summary
from model import Wrong

BUILD = pathlib.Path(os.environ.get("FERRY_BUILD", ROOT / "build"))
MACHINE = f"--kernel {ROOT}/build/guest/testguest.elf --append test=disks --memory 32M"
PASSWORD = "secret"
KILLED = 128 + signal.SIGKILL
# A kill before any other call has the same effect as a kill before the next of these.
STEPS = re.compile(r"write|pwrite|copy_file|ftruncate|mkdir|rename|link|unlink|rmdir|clone|execve|send")
COMMAND_LIMIT = 180  # seconds; ferry itself waits up to 120 for a lost response from the qcow2 helper
REPEATS = 3  # of the calls that differ only by their number, a loop's first ones are enough

Result = collections.namedtuple("Result", "status output errors")


class World:
    """The hosts "a" and "b", which are runtime directories with data directories, and the machine "db"."""

    def __init__(self, work, patience):
        self.path, self.patience = pathlib.Path(tempfile.mkdtemp(dir=work)), patience
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(self.path), "RESTIC_PASSWORD": PASSWORD, "FERRY_CLUSTER": "none",
                          "FERRY_LOGOUT_CHECK": "off", "FERRY_IMAGE_DIR": f"{work}/images", **stand_in.environment()}
        self.work, self.log = work, []
        self.data = bytearray(64 * SECTOR)  # what the guest must read

    def ferry(self, line, host="a", party="other"):
        """The sweep disturbs all parties but "other". Returns a Result."""
        variables = {**self.variables, "FERRY_RUNTIME_DIR": f"{self.path}/{host}", "FERRY_DATA_DIR": f"{self.path}/{host}-data"}
        tracer = [BUILD / "tests/machine/sweep/disturb", self.path, party] if party != "other" else []
        # Unlike pipes, files don't make the test wait for processes in the background.
        with tempfile.TemporaryFile("w+", errors="replace") as output, tempfile.TemporaryFile("w+", errors="replace") as errors:
            try:
                status = subprocess.run([*tracer, BUILD / "ferry", *shlex.split(line)], env=variables, cwd=self.path, check=False,
                                        stdin=subprocess.DEVNULL, stdout=output, stderr=errors, timeout=COMMAND_LIMIT).returncode
            except subprocess.TimeoutExpired as error:
                raise Wrong(f"`ferry {line}` hangs") from error
            output.seek(0)
            errors.seek(0)
            result = Result(status, output.read(), errors.read().strip().replace(f"{self.path}/", ""))
        entry = f"{host}: ferry {line.replace(MACHINE, '...')}: status {status}: {result.errors}"
        if (status or not line.startswith("ps")) and entry not in self.log[-4:]:
            self.log.append(entry)
        return result

    def must(self, line, **options):
        result = self.ferry(line, **options)
        if result.status:
            raise Wrong(f"`ferry {line.split(' -')[0]}` fails")
        return result

    def until(self, complaint, condition):
        """Processes that have lost their command go on for a moment, so nothing is certain at once."""
        deadline, pause = time.monotonic() + self.patience, 0.005
        while not (result := condition()):
            if time.monotonic() > deadline:
                raise Wrong(complaint)
            time.sleep(pause)
            pause = min(2 * pause, 1)
        return result

    def row(self, name="db", host="a"):
        rows = json.loads(self.must("ps -a --format json", host=host).output)
        return next((row for row in rows if row["name"] == name), {"state": "missing"})

    def runs(self, name="db", host="a"):
        return self.row(name, host)["state"] == "running"

    def guest(self, name="db", host="a"):
        return Guest(self.path / host / name)

    def await_boot(self, name="db", host="a"):
        logs = [self.path / host / name / file for file in ("console.log", "console.earlier")]
        self.until(f"the guest of {name} doesn't boot", lambda: any(log.exists() and b"disks ready" in log.read_bytes() for log in logs))

    def write(self, value):
        self.guest().ask(f"do=write disk=disk0 at=8 count=2 value={value} flush=1")
        fill(self.data, 8, 2, value)

    def check_data(self, name="db", host="a"):
        """Starts the machine if necessary."""
        self.until(f"{name} doesn't start", lambda: self.runs(name, host) or not self.ferry(f"start {name}", host).status)
        self.await_boot(name, host)
        if self.guest(name, host).disks().get("disk0") != summary(self.data, False):
            raise Wrong(f"{name} has lost data")

    @contextlib.contextmanager
    def disturbed(self, plan):
        (self.path / "plan.new").write_text(plan)
        (self.path / "plan.new").rename(self.path / "plan")
        try:
            yield
        finally:
            (self.path / "plan").unlink()

    def processes(self):
        """Those that the commands of this world have left, found by their environment."""
        found = []
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if f"FERRY_RUNTIME_DIR={self.path}/".encode() in (process / "environ").read_bytes():
                    found.append(int(process.name))
        return found

    def has_no_traced_process(self):
        with open(self.path / "calls", "rb") as calls, contextlib.suppress(BlockingIOError):
            fcntl.flock(calls, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        return False

    def remove_machines(self):
        for host in "ab":
            if (self.path / host).exists() and (names := self.must("ps -aq", host=host).output.split()):
                self.ferry(f"rm --force --yes {' '.join(names)}", host)
                if self.must("ps -aq", host=host).output:
                    return False
        return True

    def close(self):
        for process in self.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        shutil.rmtree(self.path, ignore_errors=True)


# ---- the commands ----

class Command:
    """A command for a running machine that has written to its disk."""
    line = ""
    stops = False  # whether it may end the machine's process
    advice = ()  # the commands that a user would run if a message named them

    def __init__(self, world):
        self.world, self.pid = world, None

    def boot(self, what=f"--disk db.img,size={64 * SECTOR}"):
        self.world.must(f"run {what} {MACHINE} --name db --detach", party="machine")
        self.world.await_boot()
        self.world.write(7)
        self.pid = self.world.row()["pid"]

    def prepare(self):
        self.boot()

    def run(self, party="other"):
        return self.world.ferry(self.line, party=party)

    def is_done(self):
        raise NotImplementedError

    def check_failure(self, result):
        """More rules for a command that has reported a failure."""

    def check_end(self):
        self.world.check_data()

    def repeat(self):
        """One attempt of a user to finish the job."""
        errors = self.run().errors
        for line in self.advice:
            if f"ferry {line}" in errors and not self.world.ferry(line).status:
                break
        return self.is_done()


class Run(Command):
    line = f"run {MACHINE} --name db --detach --disk db.img,size={64 * SECTOR}"
    stops = True
    advice = ("start db", "rm db")

    def prepare(self):
        pass

    def is_done(self):
        return self.world.runs()


class RunImage(Run):
    line = f"run tiny {MACHINE} --name db --detach --no-wait --net none --disk-size {64 * SECTOR}"
    advice = ("rm db",)

    def prepare(self):
        self.world.data[510:512] = b"\x55\xaa"

    def repeat(self):
        return self.is_done() or super().repeat()


class Stop(Command):
    line = "stop db --timeout 1ms"
    stops = True

    def is_done(self):
        return self.world.row()["state"] == "ended"


class Start(Command):
    line = "start db"
    stops = True

    def prepare(self):
        self.boot()
        self.world.must("kill db")

    def is_done(self):
        return self.world.runs()


class Restart(Command):
    line = "restart db --timeout 1ms"
    stops = True

    def is_done(self):
        row = self.world.row()
        return row["state"] == "running" and row["pid"] != self.pid

    def check_failure(self, result):
        if self.world.row()["state"] == "ended" and not re.search(r"ferry (start|restore)|is( not|n't) running", result.errors):
            raise Wrong("the machine is off, and the message doesn't say so")


class Restore(Restart):
    line = "restore db good --yes"

    def prepare(self):
        self.boot()
        self.world.must("snapshot db good")
        self.world.write(9)
        self.versions = [bytes(self.world.data)]
        fill(self.world.data, 8, 2, 7)
        self.versions.append(bytes(self.world.data))

    def is_done(self):
        return super().is_done() and (self.world.path / "db.img").read_bytes() == self.world.data

    def check_failure(self, result):
        super().check_failure(result)
        if self.world.runs() and (self.world.path / "db.img").read_bytes() not in self.versions:
            raise Wrong("the machine runs with half a disk")


class Snapshot(Command):
    line = "snapshot db second"

    def prepare(self):
        self.boot()
        self.world.must("snapshot db first")
        self.world.write(9)

    def is_done(self):
        return "second" in self.world.must("snapshot ls db").output

    def check_end(self):
        self.world.check_data()
        for name, value in ("first", 7), ("second", 9):
            self.world.until(f"the snapshot {name} can't be restored", lambda name=name: not self.world.ferry(f"restore db {name} --yes").status)
            fill(self.world.data, 8, 2, value)
            self.world.check_data()


class Set(Command):
    line = "set db --memory 48M --disk more.img,size=1M"

    def is_done(self):
        later = json.loads(self.world.must("inspect --next db").output)
        has_disk = not self.world.runs() or "more.img" in self.world.must("info db").output.split("Pending")[0]
        return later["memory"] in (48 << 20, "48M") and "more.img" in str(later["disks"]) and has_disk

    def check_end(self):
        # The test guest may hang if a disk was taken back while it opened that disk, so it boots again.
        self.world.must("kill db")
        self.world.check_data()


class Grow(Command):
    """Grows a running machine's raw disk. The size is absolute, so that repeating the command is harmless."""
    size = 128 * SECTOR
    line = f"set db --disk disk0,size={size}"

    def create_disk(self):
        return f"db.img,size={len(self.world.data)}"

    def prepare(self):
        world = self.world
        # The disk ends within a block that the guest has written, where an overlay's old mark would be visible.
        del world.data[12 * SECTOR:]
        self.boot(f"--disk {self.create_disk()}")
        world.data = world.data.ljust(self.size, b"\0")
        if self.stops:
            world.must("kill db")

    def is_done(self):
        world = self.world
        if self.stops:
            (world.path / "export").unlink(missing_ok=True)
            return not world.ferry("disk export db/disk0 export").status and (world.path / "export").read_bytes() == world.data
        world.await_boot()
        return world.guest().disks().get("disk0") == summary(world.data, False)

    def check_end(self):
        self.world.ferry("kill db")
        self.world.check_data()


class GrowStopped(Grow):
    stops = True


class GrowOverlay(Grow):
    def repeat(self):
        # If the file has grown but still ends with padding, ferry asks the user to accept its size.
        if "size=auto" in self.run().errors:
            self.world.ferry("set db --disk disk0,size=auto")
        return self.is_done()

    def create_disk(self):
        (self.world.path / "base.img").write_bytes(self.world.data)
        return "db.img,base=base.img"


class GrowStoppedOverlay(GrowOverlay):
    stops = True


class GrowStoppedQcow2(GrowStopped):
    def create_disk(self):
        subprocess.run(["qemu-img", "create", "-qf", "qcow2", self.world.path / "db.qcow2", str(len(self.world.data))], check=True)
        return "db.qcow2"


class Clone(Command):
    line = "clone db --name copy"
    advice = ("rm copy",)

    def is_done(self):
        return self.world.runs("copy")

    def check_end(self):
        self.world.check_data()
        self.world.check_data("copy")


class Backup(Command):
    line = "backup db --to repository"

    def prepare(self):
        shutil.copytree(self.world.work / "repository", self.world.path / "repository")
        self.boot()
        self.world.must(self.line)
        self.world.write(9)

    def is_done(self):
        return len(list((self.world.path / "repository/snapshots").glob("[0-9a-f]" * 64))) > 1

    def check_end(self):
        self.world.check_data()
        self.world.must("backup restore db --from repository --name copy")
        self.world.check_data("copy")


class Remove(Command):
    line = "rm db --yes"
    stops = True

    def prepare(self):
        self.boot(f"tiny --no-wait --net none --disk-size {64 * SECTOR} --disk mine.img,size=1M")
        self.world.must("snapshot db first")
        self.world.must("kill db")

    def is_done(self):
        return self.world.row()["state"] == "missing" and not (self.world.path / "a-data/machines/db").exists()

    def check_end(self):
        if not (self.world.path / "mine.img").exists():
            raise Wrong("the user's own file is gone")


class DiskMove(Command):
    line = "disk move db/disk0 new/db.img"
    stops = True

    def prepare(self):
        (self.world.path / "new").mkdir()
        self.boot()
        self.world.must("snapshot db first")
        self.world.must("kill db")

    def is_done(self):
        return "new/db.img" in self.world.must("inspect db").output and not (self.world.path / "db.img").exists()

    def check_end(self):
        self.world.check_data()
        self.world.must("restore db first --yes")
        self.world.check_data()


class Create(Command):
    line = f"create {MACHINE} --name db --disk db.img,size={64 * SECTOR}"
    stops = True
    advice = ("rm db",)

    def prepare(self):
        pass

    def is_done(self):
        return not self.world.ferry("inspect db").status

    def check_failure(self, result):
        if not self.is_done() and self.world.row()["state"] != "missing" and "ferry rm db" not in result.errors:
            raise Wrong("the failed command left an incomplete machine without saying how to remove it")


class Rename(Command):
    line = "rename db shop"
    stops = True

    def prepare(self):
        self.world.data[510:512] = b"\x55\xaa"
        self.boot(f"tiny --no-wait --net none --disk-size {64 * SECTOR}")
        self.world.must("snapshot db first")
        self.world.write(9)
        self.world.must("kill db")

    def is_done(self):
        names = self.world.must("ps -aq").output.split()
        if names not in (["db"], ["shop"]):
            raise Wrong(f"the machine is listed as {names}")
        self.world.must(f"inspect {names[0]}")
        return names == ["shop"]

    def check_failure(self, result):
        if self.is_done() and "rename: cannot rename" in result.errors:
            raise Wrong("the machine was renamed, but the message denies it")

    def check_end(self):
        """The machine must work even if nobody finishes an interrupted rename."""
        self.world.check_data("shop")
        if "shop.ferry " not in (self.world.path / "a-data/machines/shop/known_hosts").read_text():
            raise Wrong("the SSH configuration still has the old name")
        self.world.must("restore shop first --yes")
        fill(self.world.data, 8, 2, 7)
        self.world.check_data("shop")


class Migrate(Command):
    stops = True

    def listen(self, party):
        result = self.world.must("receive --listen tcp://127.0.0.1:0 --token token-of-the-sweep --detach", host="b", party=party)
        address = re.search(r"tcp://127.0.0.1:\d+", result.output + result.errors)[0]
        self.line = f"migrate db {address} --token token-of-the-sweep --disks copy"

    def prepare(self):
        self.boot()
        self.listen("target")

    def is_done(self):
        there, here = self.world.row(host="b"), self.world.row()
        if there["state"] == "running" == here["state"]:
            raise Wrong("the machine runs twice")
        return there["state"] == "running" and here["state"] == "ended"

    def repeat(self):
        """Follows the guide: the machine is forced to run at the source only if it doesn't run at the target."""
        world = self.world
        there = world.row(host="b")["state"]
        if there in ("ended", "incomplete"):
            start = world.ferry("start db", host="b")
            if not start.status:
                there = "running"
            elif "ferry rm db" in start.errors and not world.ferry("rm db", host="b").status:
                there = "missing"
            elif "ferry rm -f db" in start.errors and world.runs() and not world.ferry("rm -f --yes db", host="b").status:
                there = "missing"
        here = world.row()["state"]
        if there == "running" and here == "paused":
            world.ferry("kill db")
        elif there in ("missing", "ended") and here == "running":
            self.listen("other")
            self.run()
        elif there in ("missing", "ended"):
            world.ferry("start --force db" if here == "ended" else "resume --force db")
        return self.is_done()

    def check_end(self):
        self.world.check_data(host="b")
        if not self.world.ferry("start db").status:
            raise Wrong("the machine starts at its source, too")
        for process in self.world.processes():  # a receiver that nobody has reached still listens
            with contextlib.suppress(OSError):
                if b"\0receive\0" in pathlib.Path(f"/proc/{process}/cmdline").read_bytes():
                    os.kill(process, signal.SIGKILL)


COMMANDS = {"create": Create, "rename": Rename,
            "run": Run, "run-image": RunImage, "stop": Stop, "start": Start, "restart": Restart, "restore": Restore,
            "snapshot": Snapshot, "set": Set, "clone": Clone, "backup": Backup, "rm": Remove, "disk-move": DiskMove, "migrate": Migrate}
COMMANDS |= {"grow": Grow, "grow-stopped": GrowStopped, "grow-overlay": GrowOverlay, "grow-stopped-overlay": GrowStoppedOverlay,
             "grow-stopped-qcow2": GrowStoppedQcow2}


# ---- one run ----

def judge(command, plan, result):
    world = command.world
    # A machine's process can die after it has answered. Then nobody can report that.
    kills_machine = re.match(r"kill \w+ ferry-machine ", plan)
    if result.status == 0 and not kills_machine:
        world.until("the status is 0, but the command isn't done", command.is_done)
    elif result.status not in (0, KILLED):
        if not result.errors:
            raise Wrong("the command fails without a message")
        command.check_failure(result)
    if not command.stops and not plan.startswith("kill machine "):
        world.until("the machine doesn't run on", lambda: world.runs() and world.row()["pid"] == command.pid)
    elif not command.stops:
        world.until("the machine doesn't start", lambda: world.runs() or not world.ferry("start db").status)
    if not command.is_done():
        world.until("the command can't be repeated", command.repeat)
    command.check_end()
    world.until("the machines can't be removed", world.remove_machines)
    world.until("a process stays behind", world.has_no_traced_process)
    crashes = (world.path / "crashes").read_text() if (world.path / "crashes").exists() else ""
    # libuv aborts if it can't make the pipe for its first event loop. That is before a process has a machine.
    # QEMU's tools also abort when a call fails, for example if they can't create a thread.
    if crashes and not ("SIGABRT" in crashes and re.match(r"fail (.* pipe2 |\w+ qemu-)", plan)):
        raise Wrong("a process crashes: " + crashes.split("\n")[0])


def attempt(kind, plan, work, patience):
    """Returns the fault or None, whether the planned call has come, and the lines of all calls or of the log."""
    with contextlib.closing(World(work, patience)) as world:
        try:
            command = kind(world)
            command.prepare()
            with world.disturbed(plan):
                result = command.run("command")
            if result.status and not plan:
                raise Wrong("the command fails")
            judge(command, plan, result)
        except Wrong as wrong:
            return str(wrong), True, world.log
        return None, (world.path / "hit").exists(), (world.path / "calls").read_text().splitlines()


def make_plans(calls):
    """In an order that looks random, and that new calls don't change."""
    calls = {call for call in calls if int(call.split()[-1]) <= REPEATS}
    # The test itself needs the console's log, to see that a guest has booted.
    plans = [f"fail {call}" for call in calls if not re.search(r"(write|pread)\S* \S+/console\.log|/console\.earlier ", call)]
    plans += [f"kill {call}" for call in calls if STEPS.match(call.split()[3])]
    return sorted(plans, key=lambda plan: hashlib.sha1(plan.encode()).digest())


def sweep(name, work, options):
    """Prints one check, and returns whether it has passed."""
    fault, _, lines = attempt(COMMANDS[name], "", work, options.patience)
    if fault:
        print(f"not ok - {name} works undisturbed: {fault}", *lines, sep="\n# ")
        return False
    plans = [options.replay] if options.replay else make_plans(lines)
    chosen = [plan for plan in plans if re.search(options.match, plan)][options.skip:][:options.sample]
    faults, hits = 0, 0
    for plan in chosen:
        fault, is_hit, lines = attempt(COMMANDS[name], plan, work, options.patience)
        hits += is_hit
        faults += bool(fault)
        if fault:
            print(f"# {name}: {fault}", *lines[-8:], f"{name} --replay '{plan}'", sep="\n#     ", flush=True)
    passes = not faults and (hits > 0 or not chosen)
    print(f"{'ok' if passes else 'not ok'} - {name}: {faults} faults in {len(chosen)} of {len(plans)} runs, "
          f"of which {hits} have reached their call", flush=True)
    return passes


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commands", nargs="*", metavar="COMMAND", help=f"of {', '.join(COMMANDS)} (all)")
    parser.add_argument("--sample", type=int, metavar="N", help="only N runs of each command, always the same ones")
    parser.add_argument("--skip", type=int, default=0, metavar="N", help="leave out the first N runs of each command")
    parser.add_argument("--match", default="", metavar="REGEX", help="only runs with such a plan, such as '^kill target'")
    parser.add_argument("--replay", metavar="PLAN", help="only this run")
    parser.add_argument("--patience", type=float, default=60, metavar="SECONDS", help="the limit of each wait (60)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory(prefix="ferry-sweep.") as directory:
        work = pathlib.Path(directory).resolve()
        restic_repository.create(work / "repository", PASSWORD)
        (work / "tiny.raw").write_bytes((bytes(510) + b"\x55\xaa").ljust(64 * SECTOR, b"\0"))
        with contextlib.closing(World(work, options.patience)) as world:
            world.must(f"image import {work}/tiny.raw --name tiny")
        results = [sweep(name, work, options) for name in options.commands or COMMANDS]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
