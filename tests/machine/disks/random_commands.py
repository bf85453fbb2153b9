#!/usr/bin/env python3
# test: quick kvm namespaces -- --runs 3 --steps 70 --without power_failure,virsh_disk,migrate_by_virsh
# test[virsh]: check kvm namespaces -- --replay run:3,clone:1,stop:1,stop:2,virsh_disk:1,virsh_disk:2,virsh_disk:3,disk_move:1,start:1,start:2,migrate_by_virsh:1
# test[virsh-overlay]: check kvm namespaces -- --replay run:1,clone:1,stop:1,stop:2,virsh_disk:3,start:1,start:2
# test[rename]: check kvm namespaces -- --replay run:1,write:1,snapshot:1,write:2,stop:1,rename:1,start:1,snapshot:2,restore:1,clone:1
# test[virsh-live-only]: check kvm namespaces -- --replay run:3776457,add_disk:4358948,migrate_by_virsh:16290235,stop:1
# test[reader-left]: check kvm namespaces -- --replay run:1320763,stop:5916950,add_disk:16200464,run:11696623,migrate_by_virsh:5380044,rename:5658609,resize:5063211
# test[deleted]: check kvm namespaces -- --replay run:2,write:1,snapshot:1,delete_running_disk:1,start:1,snapshot:2,restore:1
# test[other-file]: check kvm namespaces -- --replay run:2,write:1,snapshot:1,stop:1,restore_over_another_file:1,restore:1
# test[backing]: check kvm namespaces -- --qcow2 100 --replay run:3,write:1,snapshot:1,stop:1,change_backing:1,disk_move:1,rename:1,change_backing:2,restore:1,start:1
# test[qcow2]: soak kvm namespaces cpu limit=1800 -- --seed 6000 --runs 20 --qcow2 100
# test[ext4]: soak kvm namespaces cpu limit=3600 -- --seed 7000 --runs 100 --file-system ext4
# test[clone-steps]: check kvm namespaces -- --replay run:1,write:1,each_step_of_running:1
# test[clone-power]: soak kvm namespaces -- --file-system ext4 --replay run:3,write:1,snapshot:1,write:2,stop:1,each_step_of_snapshot:1,each_step_of_stopped:1
# test[resize]: soak kvm namespaces -- --file-system ext4 --replay run:8305811,resize:16584494,reboot:1649101
# test[xfs]: soak kvm namespaces cpu limit=3600 -- --seed 8000 --runs 100 --file-system xfs
"""The model of disks: every command that touches a disk, in random order, on hosts without a cluster. The rules:

- Each disk and each snapshot has the model's contents, until the user deletes it.
- A disk keeps its PCI slot, and the guest finds its disks in the order of their slots.
- A command that fails has changed nothing.
- No file of the user changes, except by the guest, or by a restore, a resize or a return of that disk.
- A qcow2 file of the user stays a sound one, with its backing file and its internal snapshot.
- When all is removed, nothing is left.
- A refusal needs a reason that the model knows.

A new feature that touches disks adds its operations here (docs/internals/testing.md).
"""

import contextlib
import os
import pathlib
import subprocess
import sys
import time
import zlib

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "lib"))
# pylint: disable=wrong-import-position
import model
from disk_clones import CloneOperations
from disk_guest import SECTOR, fill, read_disk, summary
from disk_model import IMAGES, Attachment, Disk, Hosts, Machine, Snapshot, UserFile, compare, lineages, random_contents
from disk_places import FILES, PlaceOperations
from model import Inapplicable, Wrong, operation
from qcow2_operations import Qcow2File, Qcow2Operations
from single_hosts import ROOT, wait_until

MACHINES = ("m1", "m2", "m3")
SNAPSHOTS = ("s1", "s2", "s3")
DISK_LIMIT = 4
IMAGE_DISK_SIZE = 192 << 10
OWNER = 4321


class MachineOperations(Qcow2Operations, Hosts):
    def __init__(self, options):
        super().__init__(options)
        self.qcow2_percent = options.qcow2
        self.qcow2_lineages, self.recreated_lineages = set(), set()
        self.rescued = set()  # disks whose file the user has replaced

    def pick_host(self, dice):
        """Prefers two of the hosts, so that machines meet each other and their old copies."""
        return dice.choices(self.hosts, (6, 3, 1))[0]

    def new_machine(self, dice, host):
        if sum(not machine.has_left for machine in self.machines) >= len(MACHINES):
            raise Inapplicable
        return Machine(dice.pick(set(MACHINES) - {machine.name for machine in self.machines_of(host)}), host)

    def make_file(self, dice, host, name):
        file = UserFile(f"{host.home}/{name}", random_contents(dice))
        if name != "base" and (kind := zlib.crc32(file.data) % 100) < self.qcow2_percent:
            backing = (self.files[host].get("base") or self.make_file(dice, host, "base")) if kind % 2 else None
            file = Qcow2File(file.path, file.data, backing)
            self.qcow2_lineages.add(file.lineage)
        self.files[host][name] = file
        path, link = host.outside(file.path), dice.choice([None, None, "symlink", "hardlink"])
        self.note(host, f"make {name}{file.options}" + f" with a {link}" * bool(link))
        if isinstance(file, Qcow2File):
            self.create_qcow2(host, file)
        else:
            path.write_bytes(file.data)
        path.chmod(0o660)
        with contextlib.suppress(OSError):  # a user namespace has only one user
            os.chown(path, OWNER, OWNER)
        file.owner = path.stat().st_uid, path.stat().st_mode
        if link:
            file.links.append(f"{file.path}.{link}")
            getattr(host.outside(file.links[0]), f"{link}_to")(name if link == "symlink" else path)
        host.sync()
        return file

    def choose_disk(self, dice, machine):
        """Returns an Attachment of a file of the user, and the value for --disk. ferry creates some of the files."""
        host, files = machine.host, self.files[machine.host]
        name = dice.pick(set(FILES) - {os.path.basename(disk.path or "") for disk in machine.attached()})
        read_only, create, overlay = dice.chance(0.8 if name == FILES[0] else 0.1), dice.chance(0.4), dice.chance(0.5)
        if name not in files and create and not read_only:
            base = overlay and (files.get("base") or self.make_file(dice, host, "base"))
            file = UserFile(f"{host.home}/{name}", (base.data if base else b"").ljust(128 << 10, b"\0"))
            return Attachment(file, False), f"{file.path},size=128K" + (f",base={base.path}" if base else "")
        file = files.get(name) or self.make_file(dice, host, name)
        path = dice.choice([file.path, *file.links])
        return Attachment(file, read_only), path + file.options + ",ro" * read_only + f",base={file.base}" * bool(file.base)

    def record_files(self, machine):
        for disk in machine.attached():
            if isinstance(disk, UserFile):
                self.files[machine.host][os.path.basename(disk.path)] = disk

    def booted(self, machine):
        machine.live = dict(machine.saved)
        self.touched.add(machine)
        wait_until(machine.guest.has_booted, f"the boot of {machine}")

    def created(self, machine):
        """The contents of a seed are ferry's choice, but they have to stay."""
        for disk_id, entry in self.described_disks(machine).items():
            if entry["path"].endswith(f"/{machine.name}/seed.iso"):
                machine.saved[disk_id] = Attachment(Disk(read_disk(machine.host.outside(entry["path"]))), True)
        self.machines.append(machine)
        self.record_files(machine)
        self.booted(machine)

    def run_options(self, machine):
        return "--name", machine.name, "-d", "-k", self.kernel, "-a", "test=disks", "-m", "16M"

    @operation(8, essential=True)
    def run(self, dice):
        machine, words = self.new_machine(dice, self.pick_host(dice)), []
        if dice.chance(0.4):
            image = dice.pick(IMAGES)
            self.import_image(machine.host, image)
            machine.saved["disk0"] = Attachment(Disk(read_disk(self.work / image).ljust(IMAGE_DISK_SIZE, b"\0"), image), False)
            words = [image, "--no-wait", "--net", "none", "--disk-size", f"{IMAGE_DISK_SIZE >> 10}K"]
        for number in range(len(machine.saved), dice.choice([1, 2])):
            machine.saved[f"disk{number}"], value = self.choose_disk(dice, machine)
            words += ["--disk", value]
        if self.ferry(machine.host, "run", *words, *self.run_options(machine), **self.obstacles(machine, machine.saved.values())):
            self.created(machine)

    @operation(8, essential=True)
    def start(self, dice):
        machine = dice.pick(machine for machine in self.machines if not machine.runs)
        if machine.has_left:
            self.ferry(machine.host, "start", machine.name, must_refuse="the machine has migrated to another host")
        elif self.ferry(machine.host, "start", machine.name, **self.obstacles(machine, machine.saved.values())):
            self.booted(machine)

    def kill(self, machine):
        if machine.runs:
            self.ferry(machine.host, "kill", machine.name)
            machine.end()

    @operation(5, essential=True)
    def stop(self, dice):
        self.kill(self.pick_machine(dice, lambda machine: machine.runs))

    @operation(2)
    def delete_running_disk(self, dice):
        """The user deletes a file by mistake. Afterwards the rescued copy takes the place of that file."""
        def is_plain(disk):
            return type(disk) is UserFile and not (disk.base or disk.links or disk.owner or disk.takers)
        machine = self.pick_machine(dice, lambda machine: machine.runs and not machine.has_migrated)
        disk_id = dice.pick(key for key in machine.writable() if is_plain(machine.disks[key].disk))
        disk = machine.disks[disk_id].disk
        path = machine.host.outside(disk.path)
        self.note(machine.host, f"rm {disk.path}")
        path.unlink()
        machine.guest.write(disk_id, disk.data, dice)
        self.ferry(machine.host, "disk", "export", f"{machine.name}/{disk_id}", self.work / "export.qcow2")
        compare(f"the export of {machine}/{disk_id}", self.read_exported("export.qcow2"), disk.data)
        machine.guest.write(disk_id, disk.data, dice)
        self.ferry(machine.host, "stop", machine.name, "--timeout", "0")
        machine.end()
        self.note(machine.host, f"mv {disk.path}.rescued {disk.path}")
        pathlib.Path(f"{path}.rescued").rename(path)
        self.rescued.add(disk)
        machine.host.sync()

    @operation(20, essential=True)
    def write(self, dice):
        machine = dice.pick(machine for machine in self.machines if machine.runs and machine.writable())
        self.note(machine.host, f"the guest of {machine.name} writes")
        for disk_id in machine.writable():
            machine.guest.write(disk_id, machine.disks[disk_id].disk.data, dice)

    def change(self, machine, lasts, *words, **obstacles):
        """Uses `ferry set`, or changes only the running machine, as libvirt's clients can."""
        if lasts:
            return self.ferry(machine.host, "set", machine.name, *words, **obstacles)
        program = pathlib.Path(__file__).resolve().parents[3] / "build/tests/machine/devices/live_change"
        return self.ferry(machine.host, machine.name, *words, program=(str(program),), **obstacles)

    @operation(5)
    def add_disk(self, dice):
        machine = self.pick_machine(dice, lambda machine: len(machine.attached()) < DISK_LIMIT)
        lasts = (dice.chance(0.6) and machine.saved == machine.disks) or not machine.runs
        attachment, value = self.choose_disk(dice, machine)
        if not self.change(machine, lasts, "--disk", value, **self.obstacles(machine, [attachment], opens=machine.runs)):
            return
        if len(new := set(self.described_disks(machine)) - set(machine.disks)) != 1:
            raise Wrong(f"{machine} has {len(new)} new disks")
        for disks in (machine.disks, machine.saved)[:1 + lasts]:
            disks[min(new)] = attachment
        if attachment.disk.away is machine:  # ferry accepts the copy that the machine left behind if it's read-only or has diverged
            attachment.disk.away, attachment.disk.diverged = None, False
        self.record_files(machine)

    @operation(4)
    def remove_disk(self, dice):
        machine = self.pick_machine(dice)
        disk_id, lasts = dice.pick(machine.disks), (dice.chance(0.6) and machine.saved == machine.disks) or not machine.runs
        self.change(machine, lasts, "--remove", disk_id)
        with machine.changing_disks():
            for disks in (machine.disks, machine.saved)[:1 + lasts]:
                disks.pop(disk_id, None)

    @operation(2)
    def resize(self, dice):
        machine = self.pick_machine(dice)
        disk_id = dice.pick(machine.writable())
        attachment = machine.disks[disk_id]
        data = attachment.disk.data
        added = -len(data) % 4096 + 4096 * dice.randrange(1, 20)
        size = dice.choice([f"+{added}B", len(data) + added])
        obstacles = {} if machine.runs else self.obstacles(machine, [attachment])
        if self.ferry(machine.host, "set", machine.name, "--disk", f"{disk_id},size={size}", **obstacles):
            data.extend(bytes(added))

    def removal_doubt(self, machine):
        if (not machine.has_left and any(file.away is machine for file in self.files[machine.host].values())
                and not all(isinstance(disk, UserFile) for disk in machine.attached())):
            return "the machine has come back without a file of the user, whose data another disk may have"
        return machine.has_doubtful_copies and "ferry can't prove that an old copy is unchanged, or a disk stands in for a file of the user"

    def remove(self, machine):
        self.kill(machine)
        self.touched.add(machine)
        is_only_copy = not machine.has_left and any(machine.saved[key].disk.former_files and not isinstance(machine.saved[key].disk, UserFile)
                                                    for key in machine.saved if not machine.saved[key].read_only)
        if not self.ferry(machine.host, "rm", machine.name, must_refuse=(machine.detached or is_only_copy) and "an only copy would be lost",
                          may_refuse=self.removal_doubt(machine)):
            self.ferry(machine.host, "rm", machine.name, "--yes")
        self.machines.remove(machine)
        for file in self.files[machine.host].values():
            if file.away is machine:
                file.away, file.diverged = None, False

    @operation(2)
    def rm(self, dice):
        self.remove(dice.pick(self.machines))

    @operation(2)
    def edit_file(self, dice):
        """Another program changes a file that no machine has open, and may put the file's time back."""
        host = self.pick_host(dice)
        open_disks = {disk for machine in self.machines if machine.runs for disk, _ in machine.live.values()}
        file = dice.pick(file for name, file in self.files[host].items() if name in FILES and not file.base and file not in open_disks)
        path, hidden = host.outside(file.path), dice.chance(0.5)
        self.note(host, f"edit {file.path}" + ", and keep its time" * hidden)
        before = path.stat()
        fill(file.data, sector := dice.randrange(1, 16), 1, dice.getrandbits(48))
        self.edit_sector(host, file, sector, file.data[sector * SECTOR:(sector + 1) * SECTOR])
        if hidden:
            os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        host.sync()
        file.diverged = bool(file.away)
        for machine in self.machines:
            machine.given_up |= {file.lineage} if file not in machine.attached() else set()

    def import_image(self, host, image):
        if image not in self.images[host]:
            self.ferry(host, "image", "import", "-q", self.work / image, "--name", image)
            self.images[host].add(image)

    @operation(2)
    def image_import(self, dice):
        host = dice.pick(self.hosts)
        self.import_image(host, dice.pick(set(IMAGES) - self.images[host]))

    @operation(3)
    def image_rm(self, dice):
        host = self.pick_host(dice)
        image = dice.pick(self.images[host])
        used = {image for machine in self.machines_of(host) for image in machine.images}
        if dice.chance(0.5):
            self.ferry(host, "prune", "images", "--yes")
            if self.images[host] - {entry.get("name") for entry in self.query(host, "image", "ls")}:
                raise Wrong("prune deleted an imported image")
        else:
            self.ferry(host, "image", "rm", image, may_refuse=image in used and "a disk was made from the image")
        self.images[host] &= {entry.get("name") for entry in self.query(host, "image", "ls")}

    @operation(2)
    def disk_prune(self, dice):
        self.ferry(self.pick_host(dice), "prune", "disks", "--yes", *["--old"] * dice.chance(0.5))

    @operation(2)
    def disk_rm(self, dice):
        machine = self.pick_machine(dice)
        disk = dice.pick(machine.attached() | set(machine.detached))
        in_snapshot = any(disk.lineage is kept.lineage for snapshot in machine.snapshots.values() for kept, _ in snapshot.disks.values())
        if self.ferry(machine.host, "disk", "rm", disk.path, must_refuse=disk in machine.attached() and "a machine has the disk",
                      may_refuse=in_snapshot and "a snapshot has the disk"):
            machine.detached.remove(disk)

    @operation(2)
    def disk_ls(self, dice):
        host = self.pick_host(dice)
        self.note(host, "ferry disk ls")
        listed = {(entry["machine"], entry["path"]): entry["state"] for entry in self.query(host, "disk", "ls")}
        for machine in self.machines_of(host):
            current = [] if machine.has_left else [disk for disk in machine.attached() if not isinstance(disk, UserFile)]
            for state, disk in [("current", disk) for disk in current] + [("detached", disk) for disk in machine.detached]:
                if (found := listed.get((machine.name, disk.path))) != state:
                    raise Wrong(f"the {state} disk {disk} of {machine} is listed as {found}")


class SnapshotOperations(MachineOperations):
    def pick_snapshot(self, dice):
        machine = self.pick_machine(dice, lambda machine: machine.snapshots)
        name = dice.pick(machine.snapshots)
        return machine, name, machine.snapshots[name]

    @staticmethod
    def present_state(machine, has_memory):
        contents = {disk_id: bytes(machine.disks[disk_id].disk.data) for disk_id in machine.writable()}
        return Snapshot(dict(machine.disks), contents, has_memory)

    @operation(10)
    def snapshot(self, dice):
        machine = self.pick_machine(dice, Machine.writable)
        name, has_memory = dice.pick(set(SNAPSHOTS) - set(machine.snapshots)), dice.chance(0.5) and machine.runs
        if self.ferry(machine.host, "snapshot", machine.name, name, *["--disks-only"] * (not has_memory),
                      **self.obstacles(machine, machine.disks.values(), opens=False)):
            machine.snapshots[name] = self.present_state(machine, has_memory)

    @operation(4)
    def snapshot_rm(self, dice):
        self.remove_snapshot(*self.pick_snapshot(dice)[:2])

    def remove_snapshot(self, machine, name):
        self.ferry(machine.host, "snapshot", "rm", machine.name, name, "--wait")
        del machine.snapshots[name]

    def restore_obstacle(self, machine, snapshot):
        if not lineages(snapshot.disks) == lineages(machine.saved) == lineages(machine.disks):
            return "the machine has other disks by now"
        if not machine.runs and self.rescued & machine.attached():
            return "another file has taken a disk's place"
        if any(self.others_with(disk, machine) for disk, read_only in machine.saved.values() if not read_only):
            return "another machine has the disk, too"
        if snapshot.has_memory and any(read_only and disk.lineage in self.qcow2_lineages and disk is not machine.saved[disk_id].disk
                                       for disk_id, (disk, read_only) in snapshot.disks.items()):
            return "a migration has changed the format of a read-only disk"
        return self.obstacles(machine, machine.saved.values())["may_refuse"]

    def restored(self, machine, snapshot):
        """ferry may keep or detach disks that were added since. All writable disks of the snapshot must be back."""
        candidates = [*machine.detached, *machine.attached(), *self.files[machine.host].values()]
        by_path = {path: disk for disk in candidates for path in (disk.path, *getattr(disk, "links", ()))}
        was_writable = {disk for disks in (machine.saved, machine.disks) for disk, read_only in disks.values() if not read_only}
        with machine.changing_disks():
            machine.saved = {}
            for disk_id, entry in self.described_disks(machine).items():
                disk, read_only = by_path.get(entry["path"]), entry["read_only"]
                if not disk and disk_id in snapshot.contents:  # a removed disk comes back in a new file
                    disk = Disk(b"", snapshot.disks[disk_id].disk.image, snapshot.disks[disk_id].disk.lineage)
                    machine.has_doubtful_copies = True
                    self.recreated_lineages.add(disk.lineage)
                elif not disk and read_only and snapshot.has_memory and disk_id in snapshot.disks:
                    former = snapshot.disks[disk_id].disk  # it was removed on another host, and this one still has a copy
                    disk = Disk(former.data, former.image, former.lineage)
                elif not disk:
                    raise Wrong(f"after the restore, {machine} has the unknown disk {entry['path']}")
                elif not read_only and disk not in was_writable:
                    raise Wrong(f"the restore has made {disk} writable")
                if disk_id in snapshot.contents:
                    if disk.lineage is not snapshot.disks[disk_id].disk.lineage:
                        raise Wrong(f"the restore has taken {disk} for another disk")
                    if getattr(disk, "away", None) and disk.away.has_left:
                        raise Wrong(f"the restore has overwritten {disk}, which waits for {disk.away}")
                    disk.data[:] = snapshot.contents[disk_id]
                machine.saved[disk_id] = Attachment(disk, read_only)
            machine.live = dict(machine.saved) if snapshot.has_memory else None
        if set(snapshot.contents) - set(machine.writable()):
            raise Wrong(f"after the restore, {machine} lacks a disk of the snapshot")

    def try_restore(self, machine, name, reason=None):
        snapshot = machine.snapshots[name]
        reboots = machine.runs and not snapshot.has_memory
        if self.ferry(machine.host, "restore", machine.name, name, "--yes",
                      may_refuse=reason or self.restore_obstacle(machine, snapshot)):
            self.restored(machine, snapshot)
            if reboots:
                self.booted(machine)

    @operation(8)
    def restore(self, dice):
        self.try_restore(*self.pick_snapshot(dice)[:2])

    @operation(2)
    def linked_backup(self, dice):
        """Neither a restore nor a merge changes what `cp -al` has linked."""
        machine, name, _ = self.pick_snapshot(dice)
        host = machine.host
        snapshots = host.outside(host.data / "machines" / machine.name / "snapshots")
        disks = [host.outside(disk.path) for disk in machine.attached() if not isinstance(disk, UserFile)]
        self.note(host, f"link the disks and snapshots of {machine.name} during the next command")
        backup = {}
        for number, path in enumerate([*disks, *snapshots.glob("*/[0-9]*")]):
            link = host.outside(host.home / f"backup{number}")
            link.hardlink_to(path)
            backup[link] = path.read_bytes()
        if dice.chance(0.5):
            self.try_restore(machine, name)
        else:
            self.remove_snapshot(machine, name)
        for link, contents in backup.items():
            compare("a hard link of a backup", link.read_bytes(), contents)
            link.unlink()
        host.sync()

    @operation(2)
    def restore_without_a_file(self, dice):
        machine, name, _ = self.pick_snapshot(dice)
        needed = {disk.path if read_only else disk.base for disk, read_only in machine.disks.values()} - {None}
        # A reflink copy doesn't need its base, which may be gone.
        path = dice.pick(os.path.relpath(path, machine.host.home) for path in needed if machine.host.outside(path).exists())
        self.note(machine.host, f"hide {path} during the next command")
        path = machine.host.outside(machine.host.home / path)
        hidden = path.rename(f"{path}.hidden")
        self.try_restore(machine, name, "a file is missing")
        hidden.rename(path)
        for file in self.files[machine.host].values():
            file.diverged |= bool(file.away) and path.samefile(machine.host.outside(file.path))
        machine.host.sync()

    @operation(2)
    def restore_over_another_file(self, dice):
        machine, name, snapshot = self.pick_snapshot(dice)
        if machine.runs or self.restore_obstacle(machine, snapshot):
            raise Inapplicable
        disks = {key: disk for key, (disk, read_only) in machine.saved.items() if not read_only and key in snapshot.contents}
        disk = disks[dice.pick(key for key, disk in disks.items() if not getattr(disk, "links", ()))]
        if machine.was_unpacked and not isinstance(disk, UserFile):  # all files in its directory are copies now
            raise Inapplicable
        if disk.lineage in self.recreated_lineages:  # it has a new identity, so ferry restores to yet another file
            raise Inapplicable
        path = machine.host.outside(disk.path)
        self.note(machine.host, f"put a copy in the place of {disk.path} during the next command")
        hidden = path.rename(f"{path}.hidden")
        path.write_bytes(hidden.read_bytes())
        stranger = path.stat().st_ino
        self.ferry(machine.host, "restore", machine.name, name, "--yes", must_refuse="another file has taken a disk's place")
        if path.stat().st_ino != stranger or path.read_bytes() != hidden.read_bytes():
            raise Wrong(f"a refused restore has changed {disk.path}")
        hidden.rename(path)
        machine.host.sync()

    @operation(3)
    def restore_without_a_launch(self, dice):
        """The machine may have ended, but it keeps its disks."""
        machine = self.pick_machine(dice, lambda machine: machine.snapshots)
        name = dice.pick(name for name, snapshot in machine.snapshots.items() if snapshot.has_memory)
        before = self.query(machine.host, "snapshot", "ls", machine.name)
        self.ferry(machine.host, "restore", machine.name, name, "--yes", must_refuse="no machine can start",
                   program=self.broken_program(machine.host))
        if machine.name not in {entry["name"] for entry in self.query(machine.host, "ps")}:
            machine.end()
        after = self.query(machine.host, "snapshot", "ls", machine.name)
        if [entry["present"] for entry in before] != [entry["present"] for entry in after]:
            raise Wrong(f"after a failed restore, the disks of {machine} come from another snapshot")

    @operation(2)
    def restore_damaged(self, dice):
        """The restore may only succeed if the damaged byte doesn't matter."""
        machine, name, _ = self.pick_snapshot(dice)
        directory = machine.host.outside(machine.host.data / "machines" / machine.name / "snapshots" / name)
        path = directory / dice.pick(path.name for path in directory.glob("[0-9]*") if path.stat().st_size)
        at = int(dice.random() * path.stat().st_size)
        self.note(machine.host, f"change byte {at} of {name}/{path.name} during the next command")
        with open(path, "r+b", buffering=0) as file:
            byte = os.pread(file.fileno(), 1, at)
            os.pwrite(file.fileno(), bytes([byte[0] ^ 1]), at)
            self.try_restore(machine, name, "the snapshot is damaged")
            os.pwrite(file.fileno(), byte, at)
        machine.host.sync()

    def copy_machine(self, machine, name, copy):
        snapshot = machine.snapshots[name]
        present = {disk.lineage: disk for disk in [*machine.detached, *machine.attached()]}
        shared = [Attachment(present.get(disk.lineage, disk), True) for disk, read_only in snapshot.disks.values() if read_only]
        lacks_one = any(disk not in machine.attached() for disk, _ in shared) and "the machine no longer has a read-only disk"
        if not self.ferry(machine.host, "restore", machine.name, name, "--name", copy.name,
                          may_refuse=lacks_one or self.obstacles(copy, shared)["may_refuse"]):
            return
        described, kept = self.described_disks(copy), {disk for disk, _ in machine.saved.values()}
        for disk_id, (disk, read_only) in snapshot.disks.items():
            # A file that was attached twice has become two copies of one lineage in a migration.
            if disk not in [*machine.detached, *machine.attached()]:
                same_id = machine.saved.get(disk_id)
                if same_id and same_id.disk.lineage is disk.lineage:
                    disk = same_id.disk
                elif present.get(disk.lineage) not in [other for other, _ in snapshot.disks.values()]:  # which has its own ID
                    disk = present.get(disk.lineage, disk)
            if not read_only:
                disk = Disk(snapshot.contents[disk_id], disk.image)
            elif b"CIDATA" in disk.data:  # the copy gets a seed of its own, under any free ID
                if not any(entry["path"].endswith(f"/{copy.name}/seed.iso") for entry in described.values()) and disk in kept:
                    raise Wrong(f"{copy} has no seed")
                continue
            elif disk not in kept or (disk.lineage in machine.given_up and disk_id not in described):
                continue
            elif described.get(disk_id, {}).get("path") not in (disk.path, *getattr(disk, "links", ())):
                disk = Disk(disk.data, disk.image)
            copy.saved[disk_id] = Attachment(disk, read_only)
        self.created(copy)

    @operation(4)
    def copy(self, dice):
        machine, name, _ = self.pick_snapshot(dice)
        self.copy_machine(machine, name, self.new_machine(dice, machine.host))

    def read_exported(self, name):
        subprocess.run(["qemu-img", "convert", "-O", "raw", name, "exported"], cwd=self.work, check=True)
        (self.work / name).unlink()
        return read_disk(self.work / "exported")

    @operation(3)
    def export_and_import(self, dice):
        machine, name, snapshot = self.pick_snapshot(dice)
        copy, archive = self.new_machine(dice, self.pick_host(dice)), self.work / "export.ova"
        self.ferry(machine.host, "snapshot", "export", machine.name, name, archive)
        fails = dice.chance(0.25) and "no machine can start"
        self.ferry(copy.host, "snapshot", "import", archive, "--no-wait", "--net", "none",
                   *self.run_options(copy), must_refuse=fails, program=self.broken_program(copy.host) if fails else ("ferry",))
        archive.unlink()
        if fails:
            return
        described = self.described_disks(copy)
        for disk_id, (disk, read_only) in snapshot.disks.items():
            # A snapshot has no read-only disks. The export takes them from the machine, which may have lost them.
            if not read_only or disk_id in described or (disk, True) in machine.saved.values():
                copy.saved[disk_id] = Attachment(Disk(disk.data if read_only else snapshot.contents[disk_id]), read_only)
        self.created(copy)

    @operation(2)
    def disk_export(self, dice):
        machine = self.pick_machine(dice)
        name = dice.pick([*machine.snapshots] + [None] * (not machine.runs))
        state = machine.snapshots[name] if name else self.present_state(machine, False)
        disk_id = dice.pick(key for key, (_, read_only) in state.disks.items() if not read_only)
        if self.ferry(machine.host, "disk", "export", f"{machine.name}/{disk_id}", self.work / "export.qcow2",
                      *["--snapshot", name] * bool(name), **self.obstacles(machine, [state.disks[disk_id]] * (not name), False)):
            compare(f"the export of {machine}/{disk_id}", self.read_exported("export.qcow2"), state.contents[disk_id])

    @operation(1)
    def snapshot_verify(self, dice):
        machine, name, _ = self.pick_snapshot(dice)
        self.ferry(machine.host, "snapshot", "verify", machine.name, name)


class World(SnapshotOperations, CloneOperations, PlaceOperations):
    def waiting_files(self, machine, old):
        """{ID: UserFile}: the files on the target that the machine's disks return to."""
        files = {disk_id: disk.former_files.get(old.host) for disk_id, (disk, _) in machine.disks.items()}
        return {disk_id: file for disk_id, file in files.items() if file and file.away is old}

    def migration_obstacles(self, machine, old):
        if old.identity is not machine.identity:
            return {"must_refuse": "the target has another machine of that name"}
        files = self.waiting_files(machine, old).values()
        if any(file.diverged for file in files):
            return {"must_refuse": "the copies of a disk have diverged"}
        if any(self.others_with(file, old) for file in files):
            return {"may_refuse": "another machine has the file that the disk returns to"}
        found = {} if machine.runs else self.obstacles(machine, machine.saved.values())
        read_only = [attachment for attachment in old.saved.values() if attachment.read_only]
        return {**found, "may_refuse": found.get("may_refuse") or self.obstacles(old, read_only)["may_refuse"]}

    def migrated(self, machine, arrived):
        files, described, disks = self.waiting_files(machine, arrived), self.described_disks(arrived), {}
        by_path = {path: file for file in self.files[arrived.host].values() for path in (file.path, *file.links)}
        for disk_id, (disk, read_only) in machine.disks.items():
            same = read_only and by_path.get(described.get(disk_id, {}).get("path"))
            copy = files.get(disk_id) or same or Disk(disk.data, disk.image, disk.lineage)
            if disk_id in files:
                copy.data[:], copy.away = disk.data, None
                copy.takers.discard(arrived)
            compare(f"the file {copy.path} that {arrived} uses", copy.data, disk.data)
            copy.former_files = dict(disk.former_files)
            if isinstance(disk, UserFile) and not read_only:
                disk.away, disk.diverged, copy.former_files[machine.host] = machine, False, disk
                disk.takers.add(machine)
            disks[disk_id] = Attachment(copy, read_only)
        arrived.saved, arrived.live, arrived.has_left = disks, dict(disks) if machine.runs else None, False
        arrived.snapshots, arrived.given_up = dict(machine.snapshots), set(machine.given_up)
        arrived.has_doubtful_copies |= machine.has_doubtful_copies or any(disk.former_files for disk, _ in disks.values())
        arrived.slots = [(disks[disk_id], slot) for attachment, slot in machine.slots
                         for disk_id, there in machine.disks.items() if there is attachment]
        with machine.changing_disks():
            machine.saved, machine.live, machine.has_left = machine.disks, None, True
        machine.has_migrated = True
        if arrived not in self.machines:
            self.machines.append(arrived)
        self.touched.add(arrived)

    def ferry_migrate(self, machine, target, obstacles):
        """Returns whether the machine has migrated."""
        return self.ferry(machine.host, "migrate", machine.name, target.name,
                          *(["--downtime", "10s"] if machine.runs else ["--offline"]), **obstacles)

    @operation(10)
    def migrate(self, dice):
        self.migrate_with(self.ferry_migrate, dice, self.pick_machine(dice))

    @operation(5)
    def migrate_by_virsh(self, dice):
        machine = self.pick_machine(dice, lambda machine: machine.runs)
        live_only = [key for key, attachment in machine.disks.items() if attachment.read_only and attachment not in machine.saved.values()]
        attached = [disk for disk, _ in machine.live.values()]
        drops_disk = any(not read_only and disk not in attached for disk, read_only in machine.saved.values())
        if arrived := self.migrate_with(self.virsh_migrate, dice, machine, drops_disk and "a disk is only in the persistent definition"):
            for key in live_only:  # as in libvirt, the persistent definition doesn't gain them
                del arrived.saved[key]

    def migrate_with(self, command, dice, machine, must_refuse=None):
        """Returns the machine on its new host, or None if ferry has refused."""
        target = self.pick_host(dice)
        if target is machine.host:
            target = self.hosts[target is self.hosts[0]]
        there = next((old for old in self.machines_of(target) if old.name == machine.name),
                     Machine(machine.name, target, machine.identity))
        obstacles = {"must_refuse": must_refuse} if must_refuse else self.migration_obstacles(machine, there)
        busy = dice.chance(0.5) and machine.runs and not obstacles and dice.pick(machine.writable() or [None])
        if busy:
            self.note(machine.host, f"the guest of {machine.name} keeps writing to {busy}")
            machine.guest.begin_churn(busy)
        if not command(machine, target, obstacles):
            return None
        left = machine.disks.get(busy)
        self.migrated(machine, there)
        if busy:
            there.guest.end_churn(there.disks[busy].disk.data)
        if busy and isinstance(left.disk, UserFile):  # only the file knows when the guest stopped writing to it
            machine.host.sync()
            left.disk.data[:] = self.read_file(machine.host, left.disk)
        return there

    def reboot_host(self, host):
        self.note(host, "lose power, and boot")
        host.power_off()
        host.boot()
        self.allow_leaks(host)
        for machine in self.machines_of(host):
            machine.end()
            self.touched.add(machine)

    @operation(2)
    def reboot(self, dice):
        self.reboot_host(self.pick_host(dice))

    def interrupt(self, dice, host, *words):
        self.note(host, f"ferry {' '.join(words)} &")
        process = host.spawn("ferry", *words)
        time.sleep(dice.choice([0.01, 0.03, 0.1]) * dice.random())
        self.reboot_host(host)
        process.communicate()

    @operation(3)
    def power_failure(self, dice):
        """A snapshot, its removal or a restore is interrupted. Afterwards it has happened either wholly or not at all."""
        machine = self.pick_machine(dice, Machine.writable)
        name, present = dice.pick(SNAPSHOTS), self.present_state(machine, machine.runs)
        snapshot = machine.snapshots.get(name)
        if not snapshot or dice.chance(0.5) or self.restore_obstacle(machine, snapshot):
            self.interrupt(dice, machine.host, "snapshot", *["rm", "--wait"] * bool(snapshot), machine.name, name)
            self.ferry(machine.host, "snapshot", "rm", "--wait", machine.name)  # completes a merge
            machine.snapshots[name] = snapshot or present
            if name not in self.listed_snapshots(machine):
                del machine.snapshots[name]
            return
        self.interrupt(dice, machine.host, "restore", machine.name, name, "--yes")
        self.ferry(machine.host, "start", machine.name)
        self.booted(machine)
        if machine.guest.disks() != {key: summary(disk.data, read_only) for key, (disk, read_only) in machine.disks.items()}:
            self.restored(machine, snapshot._replace(has_memory=True))

    @operation(2)
    def move_data_directory(self, dice):
        """Renames the data directory, or brings it back from a backup that tar has made, or both."""
        host = self.pick_host(dice)
        if not self.machines_of(host):
            raise Inapplicable
        for machine in self.machines_of(host):
            self.kill(machine)
            self.touched.add(machine)
            machine.has_doubtful_copies |= machine.has_migrated
        wait_until(lambda: not host.processes(), f"the end of all processes of {host}")
        old, new = host.data, host.home / dice.choice(["data", "moved"])
        if old == new or dice.chance(0.5):
            command = f"tar -C {old} -cSf {old}.tar . && rm -rf {old} && mkdir -m 700 {new} && tar -C {new} -xf {old}.tar && rm {old}.tar"
            for machine in self.machines_of(host):
                machine.was_unpacked = True
        else:
            command = f"mv {old} {new}"
        self.note(host, command)
        subprocess.run(command.replace(str(host.home), "."), shell=True, check=True, cwd=host.outside(host.home))
        host.sync()
        host.set_data_directory(new)
        for disk in {disk for machine in self.machines_of(host) for disk in [*machine.attached(), *machine.detached]}:
            disk.path, disk.base = (path and path.replace(f"{old}/", f"{new}/") for path in (disk.path, disk.base))

    def finish(self):
        self.log.append("(the end: a copy of each snapshot is compared, and everything is removed)")
        for machine in list(self.machines):
            for name in () if machine.has_left else machine.snapshots:
                self.copy_machine(machine, name, copy := Machine("m0", machine.host))
                self.verify()
                if copy in self.machines:
                    self.remove(copy)
            self.remove(machine)
            self.verify()
        for host in self.hosts:
            for image in sorted(self.images[host]):
                self.ferry(host, "image", "rm", image)
            self.ferry(host, "prune", "images", "--yes")
        self.verify()
        own = {(host.name, os.path.basename(path) + suffix) for host, files in self.files.items() for file in files.values()
               for path in (file.path, *file.links) for suffix in ("", ".map", ".qcow2")}
        machines = [(host.name, path.name) for host in self.hosts for path in host.outside(host.data).glob("machines/[!.]*")]
        if left := sorted(self.stored_data() - own) + machines:
            raise Wrong(f"all is removed, but files are left\n{left}")


if __name__ == "__main__":
    PARSER = model.arguments(__doc__)
    PARSER.add_argument("--file-system", choices=("ext4", "xfs", "btrfs"), help="on loop devices, which need root")
    PARSER.add_argument("--qcow2", type=int, default=25, metavar="PERCENT", help="of the user's files")
    PARSER.add_argument("--programs", type=pathlib.Path, default=ROOT / "build", help="the directory that has ferry")
    sys.exit(model.main(World, PARSER.parse_args()))
