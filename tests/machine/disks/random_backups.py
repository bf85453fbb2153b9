#!/usr/bin/env python3
# test: check kvm namespaces -- --steps 50 --shrink 0 --without interrupt_backup,power_failure,migrate_by_virsh
# test[growth]: check kvm namespaces -- --shrink 0 --replay run:1,write:1,snapshot:1,backup:1,stop:1,resize:1,backup:2,start:1,write:2,snapshot:2,migrate:1,resize:2,write:3,migrate:2,restore:1,resize:3,clone:1,restore_backup:1
# test[ext4]: soak kvm namespaces cpu limit=3600 -- --seed 9000 --runs 40 --file-system ext4
"""The model of disks (random_commands.py), with backups. More rules:

- restic restores each backup with the contents that the disks had at one moment, whatever was killed or edited before.
- An interrupted backup is either whole, or doesn't exist.
- Stops, starts, snapshots and migrations leave the next backup incremental.
- No spot check ever finds a map of changes wrong. On disks as small as these, the checks cover everything.
"""

import contextlib
import json
import os
import pathlib
import re
import signal
import sys
import time

import random_commands  # first, because it finds tests/lib

# pylint: disable=wrong-import-order
import model
from backup_model import BLOB, Repository, check_one_moment, reasons, result_of
from disk_guest import SECTOR
from disk_model import Attachment, Disk, Machine, UserFile
from model import Inapplicable, Wrong, operation
from single_hosts import ROOT, wait_until

# The lines of the log after which the maps of changes must still count.
HARMLESS = re.compile(r"the guest of |kill the (command|helper)|"
                      r"ferry (start|kill|snapshot|migrate|clone|backup m|disk ls|disk export|image import)")


def is_alive(pid):
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


class World(random_commands.World):
    def __init__(self, options):
        super().__init__(options)
        self.repository = Repository(self.work)
        self.backups = {}  # {ID of the backup: (the machine's name, its identity, {ID of the disk: bytes})}
        self.tracked = {}  # {identity of a machine: own_disks() of its last backup}
        self.seconds = 0.1  # that the last backup took

    def note(self, host, text):
        super().note(host, text)
        if not HARMLESS.match(text):
            self.tracked.clear()

    def own_disks(self, machine):
        return {(disk_id, disk.lineage) for disk_id, (disk, read_only) in machine.disks.items()
                if not read_only and not self.others_with(disk, machine)}

    @operation(8, essential=True)
    def run(self, dice):
        """The disks get several blobs, and most end within a block."""
        before = set(self.machines)
        super().run(dice)
        for machine in set(self.machines) - before:
            for disk_id in machine.writable():
                data = machine.disks[disk_id].disk.data
                data[:] = data.ljust(max(2 * BLOB, len(data) // 1024 * 1024) + 1024 * dice.randrange(1, 600), b"\0")
                self.ferry(machine.host, "set", machine.name, "--disk", f"{disk_id},size={len(data) >> 10}K")

    def begin_backup(self, machine):
        self.note(machine.host, f"ferry backup {machine.name}")
        return machine.host.spawn("ferry", *self.repository.command(machine.name))

    def check_maps(self, machine, result, errors):
        if "modified outside the machine" in errors:
            raise Wrong(f"the map of changes of {machine} is wrong\n{errors}")
        for disk_id, _ in self.own_disks(machine) & self.tracked.get(machine.identity, set()):
            if result and disk_id in reasons(result):
                raise Wrong(f"the backup isn't incremental\n{disk_id}: {reasons(result)[disk_id]}")

    def record_backup(self, machine, contents):
        for backup in self.repository.backups() - set(self.backups):
            self.repository.compare(backup, contents)
            self.backups[backup] = machine.name, machine.identity, contents
            self.tracked[machine.identity] = self.own_disks(machine)

    @staticmethod
    def contents_of(machine):
        return {disk_id: bytes(disk.data) for disk_id, (disk, _) in machine.disks.items()}

    @operation(45, essential=True)
    def backup(self, dice):
        machine = dice.pick(machine for machine in self.machines if not machine.has_left and machine.writable())
        contents, began = self.contents_of(machine), time.monotonic()
        if busy := dice.chance(0.4) and machine.runs and dice.pick(machine.writable()):
            self.note(machine.host, f"the guest of {machine.name} keeps writing to {busy}")
            machine.guest.begin_churn(busy)
        result, errors = result_of(self.begin_backup(machine))
        self.seconds = time.monotonic() - began
        if not result and (machine.runs or not self.obstacles(machine, machine.disks.values())["may_refuse"]):
            raise Wrong(f"the backup fails without a reason: {errors}")
        if busy:
            writes = machine.guest.end_churn(machine.disks[busy].disk.data)
            before, contents[busy] = contents[busy], self.repository.disks(result["id"])[busy]
            check_one_moment(contents[busy], before, writes)
        self.check_maps(machine, result, errors)
        self.record_backup(machine, contents)
        if result and result["id"] not in self.backups:
            raise Wrong("the backup succeeds, and the repository lacks it")

    def crash_machine(self, machine, pid):
        self.note(machine.host, f"kill -9 the process of {machine.name}")
        os.kill(pid, signal.SIGKILL)
        self.allow_leaks(machine.host)
        wait_until(lambda: machine.name not in {entry["name"] for entry in self.query(machine.host, "ps")}, f"the end of {machine}")
        machine.end()

    def process_of(self, machine):
        return next(entry["pid"] for entry in self.query(machine.host, "ps") if entry["name"] == machine.name)

    @operation(3)
    def crash(self, dice):
        machine = self.pick_machine(dice, lambda machine: machine.runs)
        self.crash_machine(machine, self.process_of(machine))

    @operation(12, essential=True)
    def interrupt_backup(self, dice):
        machine = self.pick_machine(dice, Machine.writable)
        victim = dice.pick(["command", "helper", "host"] + ["machine", "guest"] * machine.runs)
        contents, pid = self.contents_of(machine), victim == "machine" and self.process_of(machine)
        command = self.begin_backup(machine)
        time.sleep(self.seconds * dice.random())
        if victim == "host":
            self.reboot_host(machine.host)
        elif victim == "machine":
            self.crash_machine(machine, pid)
        elif victim == "guest":
            self.kill(machine)
        else:
            self.note(machine.host, f"kill the {victim}")
            helpers = pathlib.Path(f"/proc/{command.pid}/task/{command.pid}/children").read_text().split()
            for pid in map(int, helpers) if victim == "helper" else [command.pid]:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            # A helper that has all data may still complete the backup.
            wait_until(lambda: not any(map(is_alive, helpers)), "the end of the backup's helpers")
        self.check_maps(machine, None, result_of(command)[1])
        # A command that found the machine stopped has backed up the disks of its next start.
        for backup in self.repository.backups() - set(self.backups):
            self.record_backup(machine, contents if self.repository.disks(backup) == contents else self.contents_of(machine))
            del self.tracked[machine.identity]
        if machine.runs:
            wait_until(lambda: not self.is_held(machine), f"{machine} to notice the end of its backup")

    def is_held(self, machine):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            return any(name.read_text() == "snapshot\n" for name in pathlib.Path(f"/proc/{self.process_of(machine)}/task").glob("*/comm"))
        return True

    @operation(10, essential=True)
    def edit_stopped_disk(self, dice):
        """Another program writes to the disk's file, and puts the file's time back."""
        machine = self.pick_machine(dice, lambda machine: not machine.runs)
        disk = machine.disks[dice.pick(disk_id for disk_id, _ in self.own_disks(machine))].disk
        path, sector = machine.host.outside(disk.path), 1 + int(dice.random() * (len(disk.data) // SECTOR - 1))
        self.note(machine.host, f"edit sector {sector} of {disk}, and keep its time")
        before = path.stat()
        self.edit_sector(machine.host, disk, sector, dice.randbytes(SECTOR))
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        machine.host.sync()
        disk.data[:] = self.read_file(machine.host, disk)
        disk.diverged = bool(getattr(disk, "away", None))

    def pick_backup(self, dice):
        """By its position, because the IDs differ in each run."""
        return list(self.backups)[dice.pick(range(len(self.backups)))]

    @operation(2)
    def prune_backup(self, dice):
        backup = self.pick_backup(dice)
        self.note(self.hosts[0], f"restic forget --prune (backup {list(self.backups).index(backup)})")
        self.repository.restic("unlock", "--remove-all")
        self.repository.restic("forget", "--prune", "--max-unused", "0", backup)
        del self.backups[backup]

    @operation(4)
    def restore_backup(self, dice):
        """ferry restores any backup on any host."""
        backup, copy = self.pick_backup(dice), self.new_machine(dice, self.pick_host(dice))
        name, _, contents = self.backups[backup]
        self.ferry(copy.host, *self.repository.restore_command(name, backup), "--name", copy.name, "--start")
        described = self.described_disks(copy)
        for disk_id, data in contents.items():
            if disk_id not in described:
                raise Wrong(f"the restored machine {copy} lacks {disk_id}")
            copy.saved[disk_id] = Attachment(Disk(data), described[disk_id]["read_only"])
        copy.has_doubtful_copies = True
        self.created(copy)

    @operation(6)
    def restore_disk(self, dice):
        backup = self.pick_backup(dice)
        _, identity, contents = self.backups[backup]
        machine = self.pick_machine(dice, lambda machine: machine.identity is identity and not machine.runs)
        then_id, described = dice.pick(set(machine.writable()) & set(contents)), self.described_disks(machine)
        then = json.loads(self.repository.restic("dump", "--no-lock", backup, "/machine.json"))["description"]["disks"]
        uuid, read_only = next((entry.get("uuid"), entry["read_only"]) for entry in then if entry["id"] == then_id)
        disk_id = next((key for key, now in described.items() if now.get("uuid") == uuid), then_id)
        if disk_id not in machine.writable():
            raise Inapplicable
        disk, path, data = machine.saved[disk_id].disk, described[disk_id]["path"], contents[then_id]
        is_same = described[disk_id].get("uuid") == uuid
        before = {entry["path"] for entry in self.query(machine.host, "disk", "ls")}
        self.ferry(machine.host, *self.repository.restore_command(machine.name, backup), "--disk", then_id)
        if self.described_disks(machine)[disk_id]["path"] == path:
            if not is_same:
                raise Wrong(f"the restore has overwritten {disk}, which is another disk")
            former = Disk(disk.data)
            former.path = min({entry["path"] for entry in self.query(machine.host, "disk", "ls")} - before)
            machine.detached.append(former)
            disk.data[:] = data
            machine.saved[disk_id] = Attachment(disk, read_only)
            return
        if is_same and isinstance(disk, UserFile) and not disk.away and not self.others_with(disk, machine):
            raise Wrong(f"the restore has left the user's file {disk} behind")
        machine.has_doubtful_copies = True
        with machine.changing_disks():
            machine.saved[disk_id] = Attachment(Disk(data), read_only)

    def finish(self):
        super().finish()
        self.repository.restic("check", "--no-lock", "--read-data")


if __name__ == "__main__":
    PARSER = model.arguments(__doc__)
    PARSER.add_argument("--file-system", choices=("ext4", "xfs"), help="on loop devices, which need root")
    PARSER.add_argument("--qcow2", type=int, default=25, metavar="PERCENT", help="of the user's files")
    PARSER.add_argument("--programs", type=pathlib.Path, default=ROOT / "build", help="the directory that has ferry")
    sys.exit(model.main(World, PARSER.parse_args()))
