"""The qcow2 disks of the model of disks (tests/machine/disks/random_commands.py).

Most commands refuse a machine that has such a disk. So one operation covers the disk's whole life, on a machine with any
history, and leaves the machine with the converted disk or without the disk.
"""

import shutil
import subprocess

from disk_guest import read_disk
from disk_model import Attachment, UserFile, compare, random_contents
from model import Wrong, operation

LEAKED_CLUSTERS = 3  # the status of qemu-img check after a power failure


class Qcow2File(UserFile):
    pass


class Qcow2Operations:
    def qemu_img(self, host, *words, statuses=(0,)):
        done = subprocess.run(["qemu-img", *words], cwd=host.outside(host.home), capture_output=True, text=True, check=False)
        if done.returncode not in statuses:
            raise Wrong(f"qemu-img {words[0]} fails\n{done.stdout}{done.stderr}")

    def compare_files(self, what, host, disk):
        if not isinstance(disk, Qcow2File):
            super().compare_files(what, host, disk)
            return
        # Machines have locked the originals.
        for base in host.outside(host.home).glob("base"):
            shutil.copy(base, self.work)
        copy = shutil.copy(host.outside(disk.path), self.work / "copy.qcow2")
        self.qemu_img(host, "check", copy, statuses=(0, LEAKED_CLUSTERS))
        self.qemu_img(host, "convert", "-f", "qcow2", "-O", "raw", copy, self.work / "exported")
        compare(what, read_disk(self.work / "exported"), disk.data)

    def make_qcow2(self, dice, host):
        """Returns the file, and the value for --disk."""
        name = f"q{len(self.log)}.qcow2"
        base = dice.chance(0.5) and (self.files[host].get("base") or self.make_file(dice, host, "base"))
        file = Qcow2File(f"{host.home}/{name}", base.data if base else random_contents(dice))
        self.note(host, f"make {name}")
        (self.work / "exported").write_bytes(file.data)
        self.qemu_img(host, *(["create", "-f", "qcow2", "-u", "-b", "base", "-F", "raw", "-o", f"size={len(file.data)}"] if base else
                              ["convert", "-f", "raw", "-O", "qcow2", self.work / "exported"]), name)
        host.sync()
        return file, file.path + (f",backing={base.path}" if base else "")

    def use_qcow2(self, dice, machine, disk_id):
        host, choice = machine.host, dice.randrange(6)
        if choice == 0:
            other = self.hosts[host is self.hosts[0]]
            words = dice.choice([["snapshot", machine.name, "refused"],
                                 ["migrate", machine.name, other.name, *["--offline"] * (not machine.runs)]])
            self.ferry(host, *words, must_refuse="the machine has a qcow2 disk")
        elif choice == 1 and machine.snapshots:
            self.try_restore(machine, dice.pick(machine.snapshots))
        elif choice == 2:
            self.reboot_host(host)
        elif machine.runs:
            self.note(host, f"the guest of {machine.name} writes")
            machine.guest.write(disk_id, machine.disks[disk_id].disk.data, dice)
        elif self.ferry(host, "start", machine.name, **self.obstacles(machine, machine.saved.values())):
            self.booted(machine)
        self.touched.add(machine)
        self.verify()

    def give_up_qcow2(self, dice, machine, disk_id):
        file = machine.saved[disk_id].disk
        if dice.chance(0.3):
            self.ferry(machine.host, "set", machine.name, "--remove", disk_id)
            for disks in machine.saved, machine.disks:
                disks.pop(disk_id, None)
            return
        if not self.ferry(machine.host, "disk", "convert", machine.name, must_refuse=machine.runs and "the machine runs"):
            self.kill(machine)
            self.ferry(machine.host, "disk", "convert", machine.name)
        machine.saved[disk_id] = Attachment(UserFile(file.path.replace(".qcow2", ".img"), file.data), False)
        self.record_files(machine)

    @operation(2)
    def qcow2_disk(self, dice):
        machine = self.pick_machine(dice, lambda machine: machine.saved == machine.disks and len(machine.disks) < 4)
        host = machine.host
        file, value = self.make_qcow2(dice, host)
        self.ferry(host, "set", machine.name, "--disk", value)
        disk_id = min(set(self.described_disks(machine)) - set(machine.disks))
        machine.saved[disk_id] = machine.disks[disk_id] = Attachment(file, False)
        self.verify()
        for _ in range(dice.randrange(2, 8)):
            if file in machine.attached():  # a restore may detach the disk
                self.use_qcow2(dice, machine, disk_id)
        if file in machine.attached():
            self.give_up_qcow2(dice, machine, disk_id)
        self.touched.add(machine)
        self.compare_files(f"the former disk {file}", host, file)
        host.outside(file.path).unlink()
        host.sync()
