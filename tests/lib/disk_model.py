"""What the model of disks knows about hosts without a cluster, and how it compares that with ferry.
tests/machine/disks/random_commands.py has the operations."""

import collections
import contextlib
import json
import os
import pathlib
import re
import shutil
import subprocess
import tempfile

import model
from disk_guest import SECTOR, Guest, read_disk, summary
from model import Wrong
from single_hosts import ROOT, WAIT_SECONDS, Host

IMAGES = ("i1", "i2")


class Disk:
    """One copy of a disk. Copies that migrations have made share their `lineage`."""

    def __init__(self, data, image=None, lineage=None):
        self.data, self.image, self.lineage = bytearray(data), image, lineage or object()
        self.path = self.base = None  # as `ferry inspect` has them
        self.former_files = {}  # {Host: UserFile}

    def __str__(self):
        return "/".join(self.path.split("/")[-2:])


class UserFile(Disk):
    """A file that the user has made or named."""

    options = ""  # that --disk needs

    def __init__(self, path, data):
        super().__init__(data)
        self.path, self.links, self.owner = path, [], None
        self.away = None  # the machine that has taken the disk to another host
        self.takers = set()  # all machines that have done so, and haven't brought the disk back
        self.diverged = False  # or it was renamed, which looks the same


Attachment = collections.namedtuple("Attachment", "disk read_only")
# `disks` is {ID: Attachment}, and `contents` is {ID: bytes} of the writable ones.
Snapshot = collections.namedtuple("Snapshot", "disks contents has_memory")


class Machine:
    """A machine, or what it has left on a former host."""

    def __init__(self, name, host, identity=None):
        self.name, self.host, self.identity = name, host, identity or object()
        self.saved, self.live = {}, None  # {ID: Attachment}, for the next start and while it runs
        self.snapshots, self.detached, self.has_left = {}, [], False
        self.has_migrated = self.has_doubtful_copies = self.was_unpacked = False
        self.slots = []  # [(Attachment, its PCI slot)], as far as a guest has seen them
        self.given_up = set()  # lineages of files that were edited while it didn't have them, and so count as other disks
        self.images = set()  # of all disks that it has had on this host

    def __str__(self):
        return f"{self.host}/{self.name}"

    @property
    def runs(self):
        return self.live is not None

    @property
    def disks(self):
        return self.live if self.runs else self.saved

    @property
    def guest(self):
        return Guest(self.host.runtime / self.name)

    def writable(self):
        return [disk_id for disk_id, (_, read_only) in self.disks.items() if not read_only]

    def attached(self):
        return {disk for disks in (self.saved, self.disks) for disk, _ in disks.values()}

    def known_disks(self):
        in_snapshots = {disk for snapshot in self.snapshots.values() for disk, _ in snapshot.disks.values()}
        return self.attached() | set(self.detached) | in_snapshots

    @contextlib.contextmanager
    def changing_disks(self):
        """A disk that drops out of the machine meanwhile is detached, and has to stay."""
        before = self.attached() | set(self.detached)
        yield
        # An imported read-only disk is a file of the image store, and a clone's is one of its template. These decide about it.
        self.detached = [disk for disk in before - self.attached()
                         if not isinstance(disk, UserFile) and not re.search(r"/images/|/\.templates/", disk.path or "")]

    def end(self):
        with self.changing_disks():
            self.live = None


def random_contents(dice):
    """Data, a hole and data again, of a size that is seldom a multiple of a block. The first sector is a boot sector."""
    hole = bytes(dice.choice([0, 8, 136]) * SECTOR)
    return bytes(510) + b"\x55\xaa" + dice.randbytes(dice.randrange(8, 40) * SECTOR) + hole + dice.randbytes(9 * SECTOR)


def lineages(disks):
    return {disk_id: (disk.lineage, read_only) for disk_id, (disk, read_only) in disks.items()}


def large_files(directory, prefix=""):
    with contextlib.suppress(FileNotFoundError), os.scandir(directory) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                yield from large_files(entry.path, f"{prefix}{entry.name}/")
            elif not entry.name.endswith(".json") and os.path.isfile(entry) and entry.stat().st_size >= 4096:
                yield prefix + entry.name


def compare(what, found, wanted):
    if found != wanted:
        sectors = [at // SECTOR for at in range(0, len(wanted), SECTOR) if found[at:at + SECTOR] != wanted[at:at + SECTOR]]
        raise Wrong(f"{what} has wrong contents\n{len(found)} bytes for {len(wanted)}, wrong sectors: {sectors[:8]}")


class Hosts:
    """The hosts, what the model knows of them, and the comparison of both."""

    def __init__(self, options):
        self.work = pathlib.Path(tempfile.mkdtemp(prefix="model."))
        self.hosts = [Host(f"h{n}", self.work, options.programs.resolve(), options.file_system) for n in (1, 2, 3)]
        self.machines, self.log, self.touched = [], [], set()
        self.files = {host: {} for host in self.hosts}
        self.images = {host: set() for host in self.hosts}
        self.kernel = shutil.copy(ROOT / "build/guest/testguest.elf", self.work / "guest")
        for name in IMAGES:
            (self.work / name).write_bytes(random_contents(model.Dice(name)))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for host in self.hosts:
            host.power_off()
        shutil.rmtree(self.work)

    def note(self, host, text):
        self.log.append(f"{host}$ {text}".replace(f"{host.home}/", "").replace(f"{self.work}/", ""))

    def call(self, host, *words, program=("ferry",)):
        process = host.spawn(*program, *words)
        try:
            output, errors = process.communicate(timeout=WAIT_SECONDS)
        except subprocess.TimeoutExpired as error:
            raise Wrong(f"ferry {words[0]} hangs") from error
        return process.returncode, output, errors.strip().replace(f"{host.home}/", "")

    def broken_program(self, host):
        """A ferry that passes all checks, and then can't start a machine: ferry-machine isn't beside it."""
        path = self.work / "broken" / "ferry"
        if not path.exists():
            path.parent.mkdir()
            shutil.copy(host.programs / "ferry", path)
        self.note(host, "hide ferry-machine during the next command")
        return (path,)

    def query(self, host, *words):
        status, output, errors = self.call(host, *words, "--format", "json")
        if status:
            raise Wrong(f"ferry {' '.join(words)} fails: {errors}")
        return json.loads(output)

    def ferry(self, host, *words, must_refuse=None, may_refuse=None, program=("ferry",)):
        """Returns whether the command has succeeded. The keywords have the reason for a refusal, if there is one.
        `program` has the words before the command's name."""
        self.note(host, " ".join([os.path.basename(program[0]), *map(str, words)]))
        before = self.stored_data() if must_refuse or may_refuse else None
        status, _, errors = self.call(host, *words, program=program)
        if not status and must_refuse:
            raise Wrong(f"ferry {words[0]} succeeds, although {must_refuse}")
        if not status:
            return True
        message = errors[max(0, errors.find("ferry")):]
        if before is None or status not in (1, 2):
            raise Wrong(f"refused without a reason, with status {status}: {message}")
        self.log.append(f"    refused, because {must_refuse or may_refuse}: {message}")
        after = self.stored_data()
        # Any snapshot command may clear away what an interrupted snapshot has left, and any command a template that nothing needs.
        if changed := (after - before) | {file for file in before - after if not re.search(r"/snapshots/\.partial/|/\.templates/", file[1])}:
            raise Wrong(f"ferry {words[0]} has failed, but has changed files\n{sorted(changed)}")
        return False

    def stored_data(self):
        """The hosts' files that are large enough to hold a disk's data. verify() compares their contents."""
        return {(host.name, name) for host in self.hosts for name in large_files(host.outside(host.home))}

    def machines_of(self, host):
        return [machine for machine in self.machines if machine.host is host]

    def pick_machine(self, dice, condition=lambda machine: True):
        machine = dice.pick(machine for machine in self.machines if not machine.has_left and condition(machine))
        self.touched.add(machine)
        return machine

    def others_with(self, disk, machine):
        return [other for other in self.machines_of(machine.host) if other is not machine and disk in other.known_disks()]

    def obstacles(self, machine, attachments, opens=True):
        """The keywords of ferry() for a command that gives these disks to a machine."""
        must = may = None
        for disk, read_only in attachments:
            if getattr(disk, "away", None):
                may = "the disk has migrated to another host"
                must = must if read_only or disk.away is machine or not disk.away.has_left else may
            if any(other is not machine and other.has_left and other in self.machines for other in getattr(disk, "takers", ())):
                may = "another machine has taken the disk to another host, too"
            if any(held is disk and not (read_only and shared) for other in self.machines
                   if other is not machine and other.runs for held, shared in other.live.values()):
                must = may = "another machine has the disk open"
        return {"must_refuse": opens and must, "may_refuse": may}

    def described_disks(self, machine):
        return {entry["id"]: entry for entry in self.query(machine.host, "inspect", machine.name)["disks"]}

    def read_file(self, host, disk):
        return read_disk(host.outside(disk.path), disk.base and host.outside(disk.base))

    def edit_sector(self, host, disk, sector, data):
        with open(host.outside(disk.path), "r+b") as file:
            os.pwrite(file.fileno(), data, sector * SECTOR)

    def compare_files(self, what, host, disk):
        try:
            compare(what, self.read_file(host, disk), disk.data)
        except FileNotFoundError as error:
            raise Wrong(f"{what} has lost the file {error.filename.partition('/home/')[2]}") from error

    def verify_config(self, machine):
        described = self.described_disks(machine)
        wanted = {key: attachment.read_only for key, attachment in machine.disks.items()}
        if {key: entry["read_only"] for key, entry in described.items()} != wanted:
            raise Wrong(f"{machine} has other disks than it should\n{list(described.values())}\nIDs, and which are read-only: {wanted}")
        for disk_id, (disk, _) in machine.disks.items():
            if not isinstance(disk, UserFile):
                disk.path = described[disk_id]["path"]
            elif described[disk_id]["path"] not in (disk.path, *disk.links):
                raise Wrong(f"{machine} uses {described[disk_id]['path']} instead of the user's file {disk}")
            disk.base = described[disk_id].get("base")

    def listed_snapshots(self, machine):
        return {entry["name"] for entry in self.query(machine.host, "snapshot", "ls", machine.name)}

    def verify_slots(self, machine, seen):
        """`seen` has the IDs of the disks in the guest's order. Attachments count by identity: equal ones may be new."""
        slots = {entry["id"]: entry["slot"] for entry in self.query(machine.host, "info", machine.name)["devices"]}
        if seen != sorted(seen, key=slots.get):
            raise Wrong(f"the guest of {machine} finds its disks in another order than their slots\n{seen} for {slots}")
        for disk_id, attachment in machine.disks.items():
            known = [slot for other, slot in machine.slots if other is attachment]
            if known and known[0] != slots[disk_id]:
                raise Wrong(f"a disk of {machine} has moved to another PCI slot\n{disk_id}: from {known[0]} to {slots[disk_id]}")
            machine.slots += [(attachment, slots[disk_id])] * (not known)

    def verify_machine(self, machine):
        self.verify_config(machine)
        wanted = {disk_id: summary(disk.data, read_only) for disk_id, (disk, read_only) in machine.disks.items()}
        if machine.runs and (found := machine.guest.disks()) != wanted:
            raise Wrong(f"the guest of {machine} reads something else\n{found} instead of {wanted}")
        if machine.runs:
            self.verify_slots(machine, list(found))
        if (machine.snapshots or machine.has_migrated) and (listed := self.listed_snapshots(machine)) != set(machine.snapshots):
            raise Wrong(f"{machine} has other snapshots than it should\n{listed} instead of {set(machine.snapshots)}")

    def verify_user_file(self, host, file):
        self.compare_files(f"the user's file {file} on {host}", host, file)
        status = host.outside(file.path).stat()
        if file.owner and file.owner != (status.st_uid, status.st_mode):
            raise Wrong(f"the user's file {file} has another owner or mode")
        for link in map(host.outside, file.links):
            if not link.exists() or not link.samefile(host.outside(file.path)):
                raise Wrong(f"{link.name} is no longer a link to the user's file {file}")

    def verify(self):
        for machine in self.machines:
            if machine in self.touched and not machine.has_left:
                self.verify_machine(machine)
            machine.images |= {disk.image for disk in machine.known_disks()}
            for disk in machine.detached:
                self.compare_files(f"the detached disk {disk} of {machine}", machine.host, disk)
            for disk in () if machine.has_left else machine.attached():
                self.compare_files(f"the disk {disk} of {machine}", machine.host, disk)
        self.touched.clear()
        for host, files in self.files.items():
            for file in files.values():
                self.verify_user_file(host, file)
