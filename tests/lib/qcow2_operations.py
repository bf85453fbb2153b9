"""The qcow2 disks of the model of disks (tests/machine/disks/random_commands.py).

Some of the user's files are qcow2 files, and take part in all operations. Whatever happens, such a file stays a sound qcow2
file, with its backing file and its internal snapshot.
"""

import json
import os
import shutil
import subprocess

from disk_guest import SECTOR, read_disk
from disk_model import Attachment, UserFile, compare
from model import Wrong, operation

LEAKED_CLUSTERS = 3  # the status of qemu-img check after a power failure


class Qcow2File(UserFile):
    def __init__(self, path, data, backing):
        super().__init__(path, backing.data if backing else data)
        self.backing, self.first_data = backing, bytes(self.data)
        self.options = ",format=qcow2" + (f",backing={backing.path}" if backing else "")
        self.may_leak = False
        self.last_read = None, None  # the file's bytes, and what a guest sees of them


class Qcow2Operations:
    def qemu(self, *words, statuses=(0,)):
        done = subprocess.run(words, cwd=self.work, capture_output=True, text=True, check=False)
        if done.returncode not in statuses:
            raise Wrong(f"{words[0]} {words[1]} fails\n{done.stdout}{done.stderr}")
        return done.stdout

    def create_qcow2(self, host, file):
        """Not at its own path, because a machine may have locked the backing file there."""
        (self.work / "exported").write_bytes(file.data)
        if file.backing:
            shutil.copy(self.work / "exported", self.work / "base")
            self.qemu("qemu-img", "create", "-f", "qcow2", "-b", "base", "-F", "raw", "copy.qcow2")
        else:
            self.qemu("qemu-img", "convert", "-f", "raw", "-O", "qcow2", "exported", "copy.qcow2")
        self.qemu("qemu-img", "snapshot", "-c", "inner", "copy.qcow2")
        shutil.copy(self.work / "copy.qcow2", host.outside(file.path))

    def copy_qcow2(self, host, disk):
        """Machines may have locked the originals."""
        shutil.copyfile(host.outside(disk.path), self.work / "copy.qcow2")
        if disk.backing:
            shutil.copyfile(host.outside(disk.backing.path), self.work / "base")

    def read_file(self, host, disk):
        if not isinstance(disk, Qcow2File):
            return super().read_file(host, disk)
        stored = host.outside(disk.path).read_bytes()
        if stored == disk.last_read[0]:
            return disk.last_read[1]
        self.copy_qcow2(host, disk)
        self.qemu("qemu-img", "check", "-f", "qcow2", "copy.qcow2", statuses=(0, LEAKED_CLUSTERS * disk.may_leak))
        info = json.loads(self.qemu("qemu-img", "info", "--output=json", "copy.qcow2"))
        if info.get("backing-filename") != (disk.backing and "base"):
            raise Wrong(f"{disk} has another backing file\n{info}")
        self.qemu("qemu-img", "convert", "-l", "inner", "-O", "raw", "copy.qcow2", "exported")
        inner = read_disk(self.work / "exported").ljust(len(disk.first_data), b"\0")
        compare(f"the internal snapshot of {disk}", inner[:len(disk.first_data)], disk.first_data)
        self.qemu("qemu-img", "convert", "-O", "raw", "copy.qcow2", "exported")
        disk.last_read = stored, read_disk(self.work / "exported")
        return disk.last_read[1]

    def edit_sector(self, host, disk, sector, data):
        if not isinstance(disk, Qcow2File):
            super().edit_sector(host, disk, sector, data)
            return
        (self.work / "sector").write_bytes(data)
        self.copy_qcow2(host, disk)
        self.qemu("qemu-io", "-f", "qcow2", "-c", f"write -s sector {sector * SECTOR} {SECTOR}", "copy.qcow2")
        host.outside(disk.path).write_bytes((self.work / "copy.qcow2").read_bytes())

    def allow_leaks(self, host):
        for file in self.files[host].values():
            file.may_leak = True

    @operation(2)
    def change_backing(self, dice):
        """A changed backing file blocks the start, until the user restores it or accepts the change."""
        def overlays(machine):
            return [key for key, (disk, _) in machine.saved.items() if getattr(disk, "backing", None)]
        machine = self.pick_machine(dice, lambda machine: not machine.runs and overlays(machine))
        host, disk_id = machine.host, dice.pick(overlays(machine))
        if not self.ferry(host, "start", machine.name, **self.obstacles(machine, machine.saved.values())):
            return
        self.booted(machine)
        self.kill(machine)
        base = host.outside(machine.saved[disk_id].disk.backing.path)
        before = base.stat()
        self.note(host, "append to the backing file, and undo that after the next command")
        os.truncate(base, before.st_size + SECTOR)
        self.ferry(host, "start", machine.name, must_refuse="a backing file changed")
        os.truncate(base, before.st_size)
        os.utime(base, ns=(before.st_atime_ns, before.st_mtime_ns))
        host.sync()
        if dice.chance(0.5):
            self.ferry(host, "disk", "accept-backing", f"{machine.name}/{disk_id}")

    @operation(1)
    def disk_convert(self, dice):
        machine = self.pick_machine(dice, lambda machine: any(isinstance(disk, Qcow2File) for disk, _ in machine.saved.values()))
        files = {key: attachment for key, attachment in machine.saved.items() if isinstance(attachment.disk, Qcow2File)}
        if not self.ferry(machine.host, "disk", "convert", machine.name, must_refuse=machine.runs and "the machine runs",
                          may_refuse=self.obstacles(machine, files.values())["may_refuse"]):
            return
        described = self.described_disks(machine)
        for disk_id, (file, read_only) in files.items():
            machine.saved[disk_id] = Attachment(UserFile(described[disk_id]["path"], file.data), read_only)
        self.record_files(machine)
