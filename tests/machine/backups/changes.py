#!/usr/bin/env python3
# test: check kvm namespaces
"""A backup reads only what has changed, says why if it can't, and gets along with whatever else happens to its machine."""

import argparse
import contextlib
import os
import pathlib
import signal
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "lib"))
# pylint: disable=wrong-import-position
from backup_model import BLOB, Repository, check_one_moment, reasons, result_of
from disk_guest import SECTOR, WRITE_LIMIT, Guest, fill
from disk_model import Hosts
from model import Dice, Wrong
from single_hosts import ROOT, wait_until

BLOBS = 8


def expect(condition, details):
    if not condition:
        raise Wrong(str(details))


def is_stopped(pid):
    with contextlib.suppress(OSError):
        return "State:\tT" in pathlib.Path(f"/proc/{pid}/status").read_text()
    return False


class Web(Hosts):
    """A machine with a plain disk, and an overlay that is larger than its base."""

    def create(self):
        self.host, self.dice, self.repository = self.hosts[0], Dice(1), Repository(self.work)
        home, data = self.host.home, bytes(510) + b"\x55\xaa" + self.dice.randbytes(SECTOR) * (BLOBS * BLOB // SECTOR)
        self.host.outside(home / "plain").write_bytes(data)
        self.host.outside(home / "base").write_bytes(data[:5 * BLOB // 2])
        self.disks = {"disk0": bytearray(data), "disk1": bytearray(data[:5 * BLOB // 2].ljust(BLOBS * BLOB, b"\0"))}
        self.do("run", "--name", "web", "-d", "-k", self.kernel, "-a", "test=disks", "-m", "16M", "--disk", home / "plain",
                "--disk", f"{home}/overlay,base={home}/base,size={BLOBS * BLOB >> 10}K")
        wait_until(self.guest.has_booted, "the boot")

    @property
    def guest(self):
        return Guest(self.host.runtime / "web")

    def do(self, *words):
        self.ferry(self.host, *words)

    def start(self):
        self.do("start", "web")
        wait_until(self.guest.has_booted, "the boot")

    def migrate(self, *options):
        target = self.hosts[self.host is self.hosts[0]]
        self.do("migrate", "web", target.name, *(options or ["--downtime", "10s"]))
        self.host = target

    def migrate_and_write(self, blob):
        """The guest writes while the target stands still, after the first round."""
        target = self.hosts[self.host is self.hosts[0]]
        with open(self.work / f"{target}.login", "a", encoding="utf-8") as login:
            print(f"export PATH={ROOT}/build/defects:$PATH FERRY_FAILURE_POINT=target-round:stop", file=login)
        command = self.host.spawn("ferry", "migrate", "web", target.name, "--downtime", "10s")
        wait_until(lambda: any(map(is_stopped, target.processes())), "the first round")
        self.write(blob)
        target.signal_all(signal.SIGCONT)
        errors = command.communicate()[1]
        expect(not command.returncode, errors)
        target.set_data_directory(target.data)  # restores the login
        self.host = target

    def write(self, *blobs, flush=0):
        """Without a flush, the file of the overlay's map lacks the new bits."""
        for disk_id, data in self.disks.items():
            for blob in blobs:
                at, value = blob * BLOB // SECTOR + self.dice.randrange(1, 1000), self.dice.getrandbits(48)
                self.guest.ask(f"do=write disk={disk_id} at={at} count=3 value={value} flush={flush}")
                fill(data, at, 3, value)

    def edit(self):
        """Another program changes disk0."""
        self.disks["disk0"][BLOB:BLOB + 8] = self.dice.randbytes(8)
        with open(self.host.outside(self.query(self.host, "inspect", "web")["disks"][0]["path"]), "r+b") as file:
            os.pwrite(file.fileno(), self.disks["disk0"][BLOB:BLOB + 8], BLOB)

    def attempt(self, *options, at=None, actions=()):
        """Runs a backup. Each time that it reaches the failure point `at`, it waits for the next action."""
        point = self.work / "point"
        point.write_text(f"{at}:stop")
        command = self.host.spawn("env", f"FERRY_FAILURE_POINT=@{point}", ROOT / "build/defects/ferry",
                                  *self.repository.command("web"), *options)
        for number, action in enumerate(actions, 1):
            if os.waitid(os.P_PID, command.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT).si_code != os.CLD_STOPPED:
                raise Wrong(f"the backup ends early: {result_of(command)}")
            action()
            if number < len(actions):
                point.write_text(f"{at}:stop")
            command.send_signal(signal.SIGCONT)
        return result_of(command)

    def backup(self, *options, blobs=None, because=None, **interruption):
        """It must read `blobs` blobs of each disk, or all of disk0 with that reason."""
        result, errors = self.attempt(*options, **interruption)
        expect(result, errors)
        self.repository.compare(result["id"], self.disks)
        expect(because in reasons(result).get("disk0", "") if because else not reasons(result), result)
        expect(blobs is None or result["read_bytes"] == blobs * BLOB * len(self.disks), result)
        return result

    def fail(self, message, *options, **interruption):
        before = self.repository.backups()
        result, errors = self.attempt(*options, **interruption)
        expect(not result and message in errors and self.repository.backups() == before, errors)


def incremental(web):
    web.backup(because="no previous backup")
    web.backup(blobs=0)
    yield "nothing is read of unchanged disks"
    web.write(1)
    web.do("kill", "web")
    web.start()
    web.write(2)
    web.backup(blobs=2)
    yield "a backup is incremental after a stop and a start"
    for name, blob in ("first", 3), ("second", 4):
        web.write(blob)
        web.do("snapshot", "web", name, "--disks-only")
    web.backup(blobs=2)
    yield "after snapshots"
    web.write(5)
    web.do("clone", "web", "--name", "twin")
    web.do("kill", "twin")
    web.do("kill", "web")
    web.backup(blobs=1)
    web.start()
    yield "of a stopped machine that has been cloned"
    for _ in "there", "back":
        web.write(0)
        web.migrate_and_write(4)
        web.write(7)
        web.backup(blobs=3)
    yield "after a migration and a return"
    web.write(6)
    web.do("kill", "web")
    web.migrate("--offline")
    web.start()
    web.backup(blobs=1)
    yield "and after an offline migration"


def everything(web):
    web.write(1, flush=1)
    os.kill(web.query(web.host, "ps")[0]["pid"], signal.SIGKILL)
    wait_until(lambda: not web.query(web.host, "ps"), "the machine's end")
    web.start()
    web.backup(because="didn't exit cleanly")
    yield "everything is read after a crash"
    web.do("kill", "web")
    web.edit()
    web.start()
    web.backup(because="modified or replaced")
    yield "after a change of the stopped disk"
    web.edit()
    web.backup(because="spot check")
    yield "and if another program has written to the running disk"


def busy_guest(web):
    result = web.backup(at="backup-before-buffer", actions=[lambda: web.write(0, 2, 6)], blobs=3)
    expect(result["buffered_bytes"] == result["read_bytes"], result)
    yield "the guest writes while its backup hangs, and the buffer gets those changes"
    web.guest.begin_churn("disk1")
    result, errors = web.attempt()
    before = bytes(web.disks["disk1"])
    expect(result, errors)
    check_one_moment(web.repository.disks(result["id"])["disk1"], before, web.guest.end_churn(web.disks["disk1"]))
    yield "a backup is of one moment"
    for point in "backup-after-round", "backup-before-buffer":
        web.fail("--slow-guest", "--buffer", "1M", at=point, actions=[lambda: web.write(1, 3)] * (4 if "round" in point else 3))
    yield "changes that don't fit into the buffer make it fail"
    expect(web.backup("--buffer", "1M", "--slow-guest", at="backup-after-round", actions=[lambda: web.write(1, 3)] * 2)["slowed"], "fast")
    expect("no longer throttling" in (web.host.runtime / "web/log").read_text(), "the guest stays slow")
    yield "or they slow the guest, until the backup ends"


def other_commands(web):
    def snapshot():
        web.write(4)
        web.do("snapshot", "web", "third", "--disks-only")
        web.backup(blobs=1)
        web.write(5)

    web.backup(at="backup-after-round", actions=[snapshot], blobs=2)
    yield "a snapshot and a second backup run during a backup"
    web.write(2)
    web.fail("stopped or migrated", at="backup-after-round", actions=[web.migrate])
    web.fail("stopped or migrated", at="backup-before-buffer", actions=[lambda: web.do("kill", "web")])
    web.backup(blobs=1, at="backup-after-round", actions=[lambda: web.ferry(web.host, "start", "web", must_refuse="it is read")])
    yield "a migration or a stop ends a backup, and the next one is incremental; a start is refused"
    web.start()
    web.backup(at="backup-after-buffer", actions=[lambda: web.do("kill", "web")])
    web.start()
    yield "after its moment, a backup no longer needs the machine"
    web.fail("added or removed", at="backup-after-round",
             actions=[lambda: web.do("set", "web", "--disk", f"{web.host.home}/more,size=1M")])
    web.fail("Try again", at="backup-after-round", actions=[lambda: web.do("set", "web", "--remove", "disk2")])
    web.fail("resized", at="backup-before-buffer", actions=[lambda: web.do("set", "web", "--disk-size", "5M")])
    web.do("set", "web", "--remove", "disk0")
    del web.disks["disk0"]
    web.write(3)
    web.backup(blobs=1)
    yield "hot plug and a resize end a backup, and other disks keep their maps"


def holes(web):
    """The disk is so large that the spot checks don't repair what the map of changes has missed."""
    data, places = bytearray(256 << 20), (3, 200, 511)
    for blob in places:
        data[blob * BLOB:(blob + 1) * BLOB] = web.dice.randbytes(BLOB)
    with open(web.host.outside(web.host.home / "large"), "wb") as file:
        for blob in places:
            os.pwrite(file.fileno(), data[blob * BLOB:(blob + 1) * BLOB], blob * BLOB)
    web.do("kill", "web")
    web.do("rm", "--yes", "web")
    web.disks = {"disk0": data}
    web.do("run", "--name", "web", "-d", "-k", web.kernel, "-a", "test=disks", "-m", "16M", "--disk", f"{web.host.home}/large,format=raw")
    wait_until(web.guest.has_booted, "the boot")
    expect(*web.attempt())
    for blob, is_stopped_first in (200, False), (511, True):
        for at in range(blob * BLOB // SECTOR, (blob + 1) * BLOB // SECTOR, WRITE_LIMIT):
            web.guest.ask(f"do=write disk=disk0 at={at} count={WRITE_LIMIT} value=0")
            fill(data, at, WRITE_LIMIT, 0)
        if is_stopped_first:
            web.do("kill", "web")
        web.backup(blobs=0)
    yield "what the guest has discarded is a hole in an incremental backup, of a running and of a stopped machine"


def main():
    with Web(argparse.Namespace(programs=ROOT / "build", file_system=None)) as web:
        web.create()
        for part in incremental, everything, busy_guest, other_commands, holes:
            for passed in part(web):
                print(f"ok - {passed}", flush=True)


if __name__ == "__main__":
    main()
