"""Operations of the model of disks (tests/machine/disks/random_commands.py) that give a disk another path or attach it
again. The disk must keep its data, its UUID and its place among the guest's disks."""

import contextlib
import os
import subprocess

from disk_model import Attachment, UserFile
from model import Inapplicable, Wrong, operation
from single_hosts import WAIT_SECONDS

FILES = ("f1", "f2", "f3", "f4", "f5")


@contextlib.contextmanager
def libvirt_server(host):
    """Yields the URI. Each operation has a server of its own, so that no process outlasts the operation."""
    with host.spawn("ferry", "libvirt", "serve") as server:
        try:
            yield server.stdout.readline().strip()
        finally:
            server.terminate()


class PlaceOperations:
    def places(self, machine):
        """[(path, UUID)], in the order in which the guest will find the disks."""
        disks = sorted(self.described_disks(machine).values(), key=lambda entry: entry.get("slot", 0))
        return [(entry["path"], entry.get("uuid")) for entry in disks]

    def pick_own_disk(self, dice):
        """A disk of a stopped machine that no other machine knows, and that the machine has only once."""
        machine = self.pick_machine(dice, lambda machine: not machine.runs)
        disks = [disk for disk, _ in machine.saved.values()]
        return machine, dice.pick(disk_id for disk_id, (disk, _) in machine.saved.items()
                                  if disks.count(disk) == 1 and not self.others_with(disk, machine)
                                  and not getattr(disk, "away", None) and "/images/" not in disk.path)

    def free_name(self, dice, host):
        return dice.pick(set(FILES[1:]) - set(self.files[host]))

    @operation(4)
    def disk_move(self, dice):
        machine, disk_id = self.pick_own_disk(dice)
        host, (disk, read_only) = machine.host, machine.saved[disk_id]
        is_users = isinstance(disk, UserFile)
        if (is_users and disk.links) or (not is_users and read_only):
            raise Inapplicable
        path = f"{host.home}/{self.free_name(dice, host) if is_users else f'moved{len(self.log)}'}"
        wanted = [(path if old == disk.path else old, uuid) for old, uuid in self.places(machine)]
        if dice.chance(0.4):
            self.note(host, f"mv {disk.path} {path}")
            host.outside(disk.path).rename(host.outside(path))
            host.sync()
        self.ferry(host, "disk", "move", f"{machine.name}/{disk_id}", path)
        if is_users:
            self.files[host][os.path.basename(path)] = self.files[host].pop(os.path.basename(disk.path))
        disk.path = path
        machine.has_doubtful_copies |= not is_users
        if (found := self.places(machine)) != wanted:
            raise Wrong(f"the disks of {machine} have changed places or UUIDs\n{found} instead of {wanted}")

    @operation(4)
    def rename(self, dice):
        """The model matches a machine to its old copies by name, so it only renames machines that never migrated."""
        machine = self.pick_machine(dice, lambda machine: not machine.has_migrated and
                                    all(other is machine or other.identity != machine.identity for other in self.machines))
        name = dice.pick({"m1", "m2", "r1", "r2"} - {other.name for other in self.machines})
        old, new = f"/machines/{machine.name}/", f"/machines/{name}/"
        wanted = [(path.replace(old, new), uuid) for path, uuid in self.places(machine)]
        if not self.ferry(machine.host, "rename", machine.name, name, must_refuse=machine.runs and "the machine is running"):
            return
        machine.name = name
        for disk in machine.known_disks():
            disk.path = disk.path and disk.path.replace(old, new)
        if (found := self.places(machine)) != wanted:
            raise Wrong(f"the disks of {machine} have changed places or UUIDs\n{found} instead of {wanted}")

    def virsh_migrate(self, machine, target, obstacles):
        """Returns whether the machine has migrated."""
        with libvirt_server(machine.host) as source_uri, libvirt_server(target) as target_uri:
            return self.ferry(machine.host, "migrate", "--live", machine.name, target_uri, "tcp://127.0.0.1",
                              "--listen-address", "127.0.0.1", program=("virsh", "-c", source_uri), **obstacles)

    def virsh(self, host, *commands):
        self.note(host, f"virsh '{'; '.join(commands)}'")
        with libvirt_server(host) as uri:
            outputs = [subprocess.run(["virsh", "-q", "-c", uri, command], capture_output=True, text=True, check=False,
                                      timeout=WAIT_SECONDS, env={"PATH": "/usr/bin", "HOME": str(self.work)})
                       for command in commands]
        if errors := [done.stderr for done in outputs if done.returncode]:
            raise Wrong(f"virsh fails without a reason\n{errors}")
        return outputs[-1].stdout

    @operation(4)
    def virsh_disk(self, dice):
        """Detaches a disk, and attaches it or a new file with the same target."""
        machine, disk_id = self.pick_own_disk(dice)
        host, (disk, read_only) = machine.host, machine.saved[disk_id]
        old_path = self.described_disks(machine)[disk_id]["path"]
        name = dice.chance(0.4) and self.free_name(dice, host)
        targets = {line.split()[1]: line.split()[0] for line in self.virsh(host, f"domblklist {machine.name}").splitlines() if line}
        before = self.places(machine)
        if [targets[path] for path, _ in before] != sorted(targets.values()):
            raise Inapplicable  # ferry's own commands have put the disks in another order than their targets
        attachment = Attachment(self.make_file(dice, host, name), False) if name else Attachment(disk, read_only)
        path, options = attachment.disk.path if name else old_path, getattr(attachment.disk, "options", "")
        if "backing=" in options:
            return  # virsh attach-disk can't name a backing file, and ferry doesn't believe the header
        self.virsh(host, f"detach-disk {machine.name} {targets[old_path]} --config",
                   f"attach-disk {machine.name} {path} {targets[old_path]} --config --subdriver {'qcow2' if options else 'raw'}"
                   + " --mode readonly" * attachment.read_only)
        found = self.places(machine)
        if [path for path, _ in found] != [path if old == old_path else old for old, _ in before] or (not name and found != before):
            raise Wrong(f"the disks of {machine} have changed places or UUIDs\n{found} after {before}")
        machine.slots = []  # the disks after the new one may have to move up
        with machine.changing_disks():
            del machine.saved[disk_id]
            machine.saved[min(set(self.described_disks(machine)) - set(machine.saved))] = attachment
