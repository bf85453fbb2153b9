#!/usr/bin/env python3
# test: check kvm namespaces -- --runs 3 --steps 30 --shrink 0
# test[crashes]: check kvm namespaces -- --shrink 0 --replay run:4,disrupted_migration:283,disrupted_migration:113,disrupted_migration:24
# test[retry]: check kvm namespaces -- --shrink 0 --replay run:14543538,disrupted_migration:3781428,disrupted_migration:15018384,disrupted_migration:9404335
# test[long]: soak kvm namespaces cpu limit=3600 -- --seed 1000 --runs 100
# test[ext4]: soak kvm namespaces cpu limit=3600 -- --seed 2000 --runs 40 --file-system ext4
"""Moves a machine between three hosts without a cluster, disrupts the migrations, and checks these rules:

- At most one host will start the machine, unless a forced start or resume has succeeded.
- Each host's `ferry ps` tells the truth, even after a reboot.
- Commands that would start or change the machine on the wrong host fail, name the other host, and change nothing.
- The exit status of `ferry migrate` reflects the outcome.
- A crash during the copy leaves no doubt, so the restart policy applies.
- The guest always finds what it last wrote to its disk.

To disrupt a migration, the test holds it at a failure point. The outcome is judged by the points that both sides actually
reached, so a migration that runs into one of its time limits on a busy computer doesn't fail the test.
"""

import contextlib
import dataclasses
import fcntl
import json
import os
import pathlib
import select
import shutil
import signal
import struct
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "lib"))
# pylint: disable=wrong-import-position
import model
from disk_guest import Guest, summary
from failure_points import FailurePoints
from model import Inapplicable, Wrong, operation
from single_hosts import ROOT, WAIT_SECONDS, Host, wait_until

NAME = "web"
DISK_SIZE = 64 << 10
HERE, IN_DOUBT, MIGRATED, ARRIVING, ABSENT = "here", "in-doubt", "migrated", "arriving", "absent"

COPYING = ("source-preparing", "target-building", "source-ready", "source-first-round", "target-round")
SWITCHING = ("source-before-freeze", "source-frozen", "target-state", "target-before-loaded", "source-loaded", "source-before-commit")
COMMITTED = ("source-after-commit", "target-before-start", "target-locked", "target-after-start", "source-started",
             "source-ended")

# A new command that takes a machine's name belongs in one of these lists.
INSPECTIONS = ("info web", "inspect web", "logs web", "migrate web --status")
CHANGES = ("start web", "restart web --timeout 0", "set web --memory 48M", "set web --restart on-failure", "set web --disk-size +1M",
           "rename web shop", "snapshot web later", "restore web first --yes", "reset web", "migrate web {third}",
           "migrate web {third} --offline", "clone web --name twin", "commit web image")
# These are allowed during the copy, but not once the machine may be somewhere else.
USES = ("resume web", "pause web", "balloon web 16M", "exec web true", "ssh web true")
FAILURES = {"exec": 125}  # exit statuses other than 1


@dataclasses.dataclass
class Copy:
    """What the model knows about the machine on one host."""
    location: str = ABSENT
    other_host: str = None
    has_process: bool = False
    is_stopped_by_user: bool = False  # None if either is acceptable
    data: bytes = b""
    has_arrived_live: bool = False  # so its console log doesn't show a boot

    @property
    def runs(self):
        return self.location == HERE and self.has_process


class Process:
    """A process that isn't the test's child, and whose PID may therefore be reused."""

    def __init__(self, pid):
        self.fd = None
        with contextlib.suppress(ProcessLookupError):
            self.fd = os.pidfd_open(pid) if pid else None

    def __del__(self):
        if self.fd is not None:
            os.close(self.fd)

    def has_exited(self):
        return self.fd is None or bool(select.select([self.fd], [], [], 0)[0])

    def send_signal(self, number):
        if not self.has_exited():
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(self.fd, number)


class RawDiskHost(Host):
    def is_own_server(self, pid):
        """There are no qcow2 disks here, and looking for their servers would dominate the test's CPU time."""
        return False


def expect(condition, fault):
    if not condition:
        raise Wrong(fault)


class Hosts:
    """The three hosts, and their comparison with the model."""

    def __init__(self, options):
        self.log, self.touched = [], set()
        self.work = pathlib.Path(tempfile.mkdtemp(prefix="model."))
        self.points = FailurePoints(self.work / "points")
        variables = self.points.variables | ({"FERRY_MUTANT": options.mutant} if options.mutant else {})
        self.hosts = [RawDiskHost(f"host{n}", self.work, options.programs.resolve(), options.file_system, variables) for n in (1, 2, 3)]
        self.copies = {host: Copy() for host in self.hosts}
        self.kernel = shutil.copy(ROOT / "build/guest/testguest.elf", self.work / "guest")
        self.image = bytes(510) + b"\x55\xaa" + bytes(DISK_SIZE - 512)
        (self.work / "tiny.raw").write_bytes(self.image)
        self.policy, self.is_temporary, self.was_forced = "no", False, False

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for host in self.hosts:
            host.power_off()
        shutil.rmtree(self.work)

    def hosts_where(self, *locations):
        return [host for host in self.hosts if self.copies[host].location in locations]

    def spawn(self, host, command):
        self.log.append(f"{host}$ ferry {command}")
        self.touched.add(host)
        return host.spawn("ferry", *command.split())

    def collect(self, process):
        """Returns a command's exit status, output and error output."""
        try:
            output, errors = process.communicate(timeout=WAIT_SECONDS)
        except subprocess.TimeoutExpired as error:
            raise Wrong(f"{' '.join(process.args[4:])} hangs") from error
        if process.returncode:
            self.log.append(f"    {process.args[5]} exits with {process.returncode}: {errors.strip()}")
        return process.returncode, output, errors

    def attempt(self, host, command):
        return self.collect(self.spawn(host, command))

    def ferry(self, host, command):
        status, output, _ = self.attempt(host, command)
        expect(status == 0, f"ferry {command} fails on {host}")
        return output

    def files(self, host):
        paths = host.outside(host.data).glob("machines/[!.]*/**/*")
        return {(str(path), hash(path.read_bytes())) for path in paths if path.is_file() and path.suffix != ".log"}

    def rejects(self, host, command, naming=None):
        before = self.files(host)
        status, _, errors = self.attempt(host, command)
        expect(status == FAILURES.get(command.split()[0], 1), f"ferry {command} should be rejected on {host}, but exits with {status}")
        expect(not naming or naming in errors, f"ferry {command} doesn't name {naming}")
        changed = sorted({path for path, _ in before ^ self.files(host)})
        expect(not changed, f"ferry {command} failed, but changed files\n{changed}")

    def row(self, host):
        status, output, _ = self.collect(host.spawn("ferry", "ps", "-a", "--format", "json"))
        expect(status == 0, f"ferry ps fails on {host}")
        rows = json.loads(output)
        expect([row["name"] for row in rows] in ([], [NAME]), f"{host} lists other machines\n{rows}")
        return rows[0] if rows else {"location": ABSENT, "state": "ended"}

    def settled_row(self, host):
        """Waits until the host either has a working machine process, or no process that could still start or delete anything."""
        row = {}

        def has_settled():
            nonlocal row
            row = self.row(host)
            if row["state"] in ("running", "paused"):
                return row["location"] == (HERE if row["state"] == "running" else IN_DOUBT)
            return not row.get("pid") and not host.processes() and self.row(host) == row
        try:
            wait_until(has_settled, f"{host} to settle")
        except Wrong as wrong:
            raise Wrong(f"{wrong}\n{row}\n{host.processes()}") from None
        return row

    def guest(self, host):
        guest = Guest(host.runtime / NAME)
        if not self.copies[host].has_arrived_live:
            wait_until(guest.has_booted, f"the guest on {host}")
        return guest

    def power_cycle(self, host):
        self.log.append(f"{host} loses power and boots")
        host.power_off()
        host.boot()

    def verify(self):
        expect(len(self.hosts_where(HERE)) <= 1, "two hosts would start the machine")
        touched, self.touched = self.touched, set()
        for host in sorted(touched, key=str):
            copy, row = self.copies[host], self.settled_row(host)
            expect(row["location"] == copy.location, f"{host} lists the machine as {row['location']} instead of {copy.location}")
            expect(bool(row.get("pid")) == copy.has_process, f"the machine shouldn't be {row['state']} on {host}")
            if copy.other_host:
                expect(row.get("other_host") == copy.other_host, f"{host} doesn't list {copy.other_host} as the other host\n{row}")
            if copy.runs:
                expect(self.guest(host).disks()["disk0"] == summary(copy.data, False), f"the guest on {host} has the wrong data")


class Migration:
    """One migration. Each disruption is a method that takes the host to disrupt, and runs while the migration is being held."""

    def __init__(self, world, source, target, point):
        self.world, self.points, self.source, self.target, self.point = world, world.points, source, target, point
        self.is_live = world.copies[source].runs
        self.command, self.other_commands, self.processes = None, [], {}
        self.stopped, self.crashed, self.rebooted = None, None, None  # the host to which this happened
        self.is_cancelled = self.is_stopped_by_user = self.is_unanswered = False

    def start(self):
        """Returns whether the migration is being held."""
        self.world.touched.add(self.target)
        self.points.reset()
        self.points.hold(self.point)
        self.command = self.world.spawn(self.source, f"migrate web {self.target} {'--downtime 10s' if self.is_live else '--offline'}")
        wait_until(lambda: self.points.held_pid() or self.command.poll() is not None, "the migration")
        if not self.points.held_pid():
            return False
        if self.point in COMMITTED and self.point.startswith("source") and self.points.reached("source-after-commit"):
            self.await_point("target-awaits-query")
        self.processes = {host: Process(self.world.row(host).get("pid")) for host in (self.source, self.target)}
        return True

    def await_point(self, point, unless=lambda: False):
        wait_until(lambda: self.points.reached(point) or unless(), point)

    def run_until(self, host, command, point):
        """Starts a command that may not return until the migration is released."""
        process = self.world.spawn(host, command)
        self.other_commands.append(process)
        self.await_point(point, unless=lambda: process.poll() is not None)
        return self.points.reached(point)

    def drop_queries(self):
        self.is_unanswered = True
        self.points.cut("source-queries")

    def cancel(self, _):
        self.run_until(self.source, "migrate web --cancel", "cancel-handled")
        self.is_cancelled = True

    def interrupt_command(self, _, number=signal.SIGINT):
        self.command.send_signal(number)
        self.await_point("cancel-handled", unless=lambda: self.command.poll() is not None)
        self.is_cancelled = True

    def terminate_command(self, host):
        self.interrupt_command(host, signal.SIGTERM)

    def kill_command(self, _):
        self.command.kill()
        self.command.wait()

    def cut_link(self, _):
        self.points.cut(self.point)
        if not self.is_live:  # the target's process exits as soon as it has the machine, so it can't be queried
            self.drop_queries()

    def partition(self, _):
        self.points.cut(self.point)
        self.drop_queries()

    def expect_stop(self, host):
        """Late in a migration, the other side may have stopped already, which says nothing about this host."""
        if (host, self.point) != (self.source, "source-ended"):
            self.points.forget("machine-stopped")

    def ferry_kill(self, host, command="kill web"):
        self.expect_stop(host)
        if self.run_until(host, command, "machine-stopped") or self.processes[host].has_exited():
            self.stopped, self.is_stopped_by_user = host, True

    def ferry_stop(self, host):
        self.ferry_kill(host, "stop web --timeout 0")

    def sigterm(self, host):
        """A running guest ignores the power button, so it takes a second signal."""
        self.expect_stop(host)
        process = self.processes[host]
        process.send_signal(signal.SIGTERM)
        self.await_point("machine-stopped", unless=lambda: self.points.reached("button-pressed") or process.has_exited())
        if self.points.reached("button-pressed"):
            process.send_signal(signal.SIGTERM)
            self.await_point("machine-stopped", unless=process.has_exited)
        self.stopped = host

    def sigkill(self, host):
        self.processes[host].send_signal(signal.SIGKILL)
        wait_until(self.processes[host].has_exited, "the killed process")
        self.crashed = host

    def power_failure(self, host):
        self.world.power_cycle(host)
        self.crashed = self.rebooted = host

    DISRUPTIONS = {cancel: 1, interrupt_command: 1, terminate_command: 1, kill_command: 1, cut_link: 1, partition: 3,
                   ferry_kill: 2, ferry_stop: 2, sigterm: 3, sigkill: 3, power_failure: 3}

    def finish(self):
        """Releases the migration, checks its outcome and updates the model. Returns the command's exit status."""
        if self.target in (self.stopped, self.crashed):
            self.drop_queries()
        self.points.release()
        if self.processes:
            self.await_point("source-ended", unless=self.processes[self.source].has_exited)
        self.points.cut("target-queries")
        status, _, _ = self.world.collect(self.command)
        for command in self.other_commands:
            self.world.collect(command)
        if self.stopped:
            wait_until(self.processes[self.stopped].has_exited, "the stopped process")
            # On a busy computer, `ferry kill` can time out and resort to SIGKILL.
            last_point = "source-ended" if self.stopped is self.source else "target-awaits-query"
            if self.is_stopped_by_user and not self.points.reached(last_point):
                self.crashed = self.stopped
        if self.points.reached("target-after-start") and self.crashed is not self.target:
            self.await_point("target-awaits-query")  # by then, the target has recorded the arrival
        target, source = self.world.settled_row(self.target), self.world.settled_row(self.source)
        self.world.log.append(f"    source: {source['location']}, {source['state']}; target: {target['location']}, {target['state']}")
        self.check(status, source["location"], target["location"])
        self.update_target(target)
        self.update_source(source)
        return status

    def allowed_on_source(self):
        reached, crashed = self.points.reached, self.crashed is self.source
        if reached("source-started"):
            allowed = {ABSENT if self.world.is_temporary else MIGRATED}
            return allowed | {MIGRATED, IN_DOUBT} if crashed else allowed
        if reached("target-after-start"):
            return {IN_DOUBT}
        allowed = {HERE}
        if self.world.is_temporary and self.source in (self.stopped, self.crashed):
            allowed.add(ABSENT)
        if crashed and self.point not in COPYING or self.is_unanswered and reached("source-after-commit"):
            allowed.add(IN_DOUBT)
        return allowed

    def allowed_on_target(self):
        before = self.world.copies[self.target].location
        is_disrupted = self.target in (self.stopped, self.crashed)
        if not self.points.reached("target-after-start"):
            return {before, ARRIVING} if self.rebooted is self.target else {before}
        allowed = {HERE}
        if is_disrupted and self.world.is_temporary:
            allowed.add(ABSENT)
        # The target records the arrival just after the start, to keep the sync out of the pause.
        if self.crashed is self.target and self.point == "target-after-start":
            allowed.add(IN_DOUBT)
        return allowed

    def check(self, status, source, target):
        expect((source, target) != (HERE, HERE), "two hosts would start the machine")
        for side, location, allowed in ("source", source, self.allowed_on_source()), ("target", target, self.allowed_on_target()):
            expect(location in allowed, f"the {side} lists the machine as {location} instead of {' or '.join(sorted(allowed))}")
        is_confirmed = self.points.reached("source-started")
        if status != -signal.SIGKILL:
            expected = 0 if is_confirmed and source != IN_DOUBT else 1
            expect(status == expected, f"ferry migrate exits with {status}, but the source lists the machine as {source}")
        if self.is_cancelled and self.point not in ("source-before-commit", *COMMITTED):
            expect(not self.points.reached("target-after-start"), "the machine migrated although it was cancelled in time")

    def update_target(self, row):
        copies, location = self.world.copies, row["location"]
        if location == HERE:
            copies[self.target] = Copy(HERE, None, self.is_live, not self.is_live, copies[self.source].data)
            copies[self.target].has_arrived_live = self.is_live and self.target not in (self.stopped, self.crashed)
            if self.target in (self.stopped, self.crashed):
                copies[self.target].has_process = self.is_live and bool(row.get("pid"))
                copies[self.target].is_stopped_by_user = None
        elif location != copies[self.target].location:
            copies[self.target] = Copy(location, data=copies[self.source].data)

    def update_source(self, row):
        copy = self.world.copies[self.source]
        copy.location = row["location"]
        copy.other_host = self.target.name if copy.location in (IN_DOUBT, MIGRATED) else None
        if copy.location in (MIGRATED, ABSENT) or self.rebooted is self.source:
            copy.has_process = False
        elif self.stopped is self.source and self.is_stopped_by_user:
            copy.has_process, copy.is_stopped_by_user = False, True
        elif self.source in (self.stopped, self.crashed):
            copy.has_process = copy.runs and self.world.policy != "no"
            copy.has_arrived_live = False
        elif copy.location == IN_DOUBT and not self.is_live:
            copy.has_process = bool(row.get("pid"))
        copy.has_arrived_live &= self.is_live
        if not self.is_live and not copy.is_stopped_by_user:
            copy.is_stopped_by_user = None


class World(Hosts):
    @operation(30, essential=True)
    def run(self, dice):
        if self.hosts_where(HERE, IN_DOUBT):
            raise Inapplicable
        self.finish()
        host = dice.pick(self.hosts)
        self.policy = dice.choice(["no", "no", "always", "always", "unless-stopped"])
        self.is_temporary, self.was_forced = self.policy == "no" and dice.chance(0.6), False
        self.ferry(host, f"image import {self.work}/tiny.raw --name tiny")
        self.ferry(host, f"run tiny --name web -d --no-wait --net none --disk-size {DISK_SIZE >> 10}K -k {self.kernel} -a test=disks -m 16M "
                   + ("--rm" if self.is_temporary else f"--restart {self.policy}"))
        self.copies[host] = Copy(HERE, has_process=True, data=self.image)
        if not self.is_temporary and dice.chance(0.5):
            self.guest(host)
            self.ferry(host, "snapshot web first")

    def write(self, host, dice):
        copy = self.copies[host]
        if copy.runs:
            copy.data = bytearray(copy.data)
            self.guest(host).write("disk0", copy.data, dice)

    def new_migration(self, dice, point=None):
        source = dice.pick(self.hosts_where(HERE))
        target = dice.pick(self.hosts_where(ABSENT, MIGRATED, ARRIVING))
        self.write(source, dice)
        return Migration(self, source, target, point)

    def check_failure(self, migration):
        """The target may reject a machine whose history has diverged from that of its old copy."""
        expect(self.was_forced and self.copies[migration.target].location != ABSENT, "a migration fails without a reason")
        self.remove(migration.target)

    @operation(6, essential=True)
    def migrate(self, dice):
        migration = self.new_migration(dice)
        migration.start()
        if migration.finish():
            self.check_failure(migration)

    def disrupt(self, dice, point, disruption, side):
        migration = self.new_migration(dice, point)
        if not migration.start():
            migration.finish()
            self.check_failure(migration)
            return
        self.log.append(f"    at {point}: {disruption.__name__} ({side})")
        disruption(migration, getattr(migration, side))
        migration.finish()
        if migration.rebooted:
            self.start_at_boot(migration.rebooted)

    @operation(24, essential=True)
    def disrupted_migration(self, dice):
        point = dice.pick(dice.choice([COPYING, SWITCHING, COMMITTED, COMMITTED]))
        disruption, = dice.choices(list(Migration.DISRUPTIONS), Migration.DISRUPTIONS.values())
        has_target = point != "source-preparing"
        self.disrupt(dice, point, disruption, "target" if dice.chance(0.4) and has_target else "source")

    @operation(3)
    def commands_during_copy(self, dice):
        def try_commands(migration, source):
            self.attempt(migration.target, dice.pick(["start web", "start web --force", "start --at-boot"]))
            expect(self.row(migration.target)["location"] == ARRIVING, "the target doesn't list the machine as arriving")
            third, = set(self.hosts) - {source, migration.target}
            row = self.row(source)
            expect((row["location"], row.get("other_host")) == ("sending", migration.target.name), f"ferry ps hides the migration\n{row}")
            self.ferry(source, dice.pick(INSPECTIONS))
            for command in dice.sample(CHANGES, 3):
                self.rejects(source, command.format(third=third), migration.target.name)
            self.write(source, dice)
        self.disrupt(dice, "source-first-round", try_commands, "source")

    @operation(8, essential=True)
    def commands_on_wrong_host(self, dice):
        host = dice.pick(self.hosts_where(MIGRATED, IN_DOUBT, ARRIVING))
        copy = self.copies[host]
        third = dice.pick(other for other in self.hosts if other.name not in (host.name, copy.other_host))
        for command in ["start web", *dice.sample(CHANGES + USES, 5)]:
            self.rejects(host, command.format(third=third), copy.other_host)
        if copy.other_host:
            command = dice.pick(INSPECTIONS)
            status, _, errors = self.attempt(host, command)
            # A reboot deletes the logs and the migration's statistics.
            is_explained = command.startswith(("logs", "migrate")) and copy.other_host in errors
            expect(status == 0 or is_explained, f"ferry {command} fails on {host}")
            text = f"migrated to {copy.other_host}" if copy.location == MIGRATED else "in doubt"
            expect(text in self.ferry(host, "ps -a"), f"the table of ferry ps doesn't show '{text}'")
        if not copy.has_process:
            # Whether these succeed doesn't matter, as long as the machine's location remains the same.
            self.attempt(host, dice.pick(["kill web", "stop web", "stop --at-shutdown", "migrate web --cancel",
                                          "migrate --stop-forwarding web", "resume web --force"]))

    def without_process(self, *locations):
        return [host for host in self.hosts_where(*locations) if not self.copies[host].has_process]

    def started(self, host):
        self.copies[host] = Copy(HERE, has_process=True, data=self.copies[host].data)

    @operation(10, essential=True)
    def start(self, dice):
        host = dice.pick(self.without_process(HERE))
        self.ferry(host, "start web")
        self.started(host)

    @operation(4)
    def failing_start(self, dice):
        """Another process has locked the disk, which ferry only notices late in the start."""
        host = dice.pick(self.without_process(HERE, MIGRATED, IN_DOUBT))
        disk = json.loads(self.ferry(host, "inspect web"))["disks"][0]["path"]
        with open(host.outside(disk), "r+b") as file:
            self.log.append(f"{host}: another process locks the disk")
            fcntl.fcntl(file, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0))
            status, _, _ = self.attempt(host, "start web --force" if dice.chance(0.8) else "start web")
            expect(status == 1, "the machine starts with a locked disk")
            self.settled_row(host)

    def force(self, host, dice):
        copy, twins = self.copies[host], self.hosts_where(HERE)
        if copy.location == ARRIVING:
            self.rejects(host, "start web --force")
            return
        self.ferry(host, "resume web --force" if copy.has_process else "start web --force")
        self.started(host)
        self.copies[host].has_arrived_live = copy.has_process and copy.has_arrived_live
        self.was_forced = True
        if twins:
            self.remove(dice.pick([host, *twins]))

    @operation(2)
    def forced_start(self, dice):
        self.force(dice.pick(self.hosts_where(MIGRATED, IN_DOUBT, ARRIVING)), dice)

    @operation(8, essential=True)
    def resolve_doubt(self, dice):
        """Follows the guide: checks the other hosts, and then either removes this copy or forces it to run."""
        host = dice.pick(self.hosts_where(IN_DOUBT))
        if self.hosts_where(HERE):
            self.remove(host)
        else:
            self.force(host, dice)

    @operation(3)
    def kill(self, dice):
        host = dice.pick(host for host in self.hosts if self.copies[host].has_process)
        copy = self.copies[host]
        self.ferry(host, "kill web")
        copy.has_process, copy.is_stopped_by_user = False, True
        if self.is_temporary and copy.location == HERE:
            self.copies[host] = Copy()

    def start_at_boot(self, host):
        copy = self.copies[host]
        status, _, _ = self.attempt(host, "start --at-boot")
        expect(status == 0 or copy.location == IN_DOUBT, f"ferry start --at-boot fails on {host}")
        copy.has_process = False
        if self.is_temporary and copy.location == MIGRATED:  # the host crashed before it removed the old copy
            self.copies[host] = Copy()
        if copy.location != HERE:
            return
        if copy.is_stopped_by_user is None:
            copy.is_stopped_by_user = not self.settled_row(host).get("pid")
        if self.is_temporary:
            self.copies[host] = Copy()
        elif self.policy == "always" or self.policy == "unless-stopped" and not copy.is_stopped_by_user:
            self.started(host)

    @operation(4)
    def reboot(self, dice):
        host = dice.pick(self.hosts_where(HERE, MIGRATED, IN_DOUBT, ARRIVING))
        self.power_cycle(host)
        self.start_at_boot(host)

    def remove(self, host):
        self.ferry(host, "rm web --force --yes")
        self.copies[host] = Copy()

    @operation(2)
    def rm(self, dice):
        self.remove(dice.pick(self.hosts_where(HERE, MIGRATED, IN_DOUBT, ARRIVING)))

    def finish(self):
        self.touched.update(self.hosts)
        self.verify()
        for host in self.hosts_where(HERE, MIGRATED, IN_DOUBT, ARRIVING):
            self.remove(host)
        self.verify()


if __name__ == "__main__":
    PARSER = model.arguments(__doc__)
    PARSER.add_argument("--file-system", choices=("ext4", "xfs"), help="Use loop devices, which lose unsynced data (needs root)")
    PARSER.add_argument("--mutant", help="Enable a defect from tests/lib/defects/location.edits")
    PARSER.add_argument("--programs", type=pathlib.Path, default=ROOT / "build/defects", help="Directory that contains ferry")
    sys.exit(model.main(World, PARSER.parse_args()))
