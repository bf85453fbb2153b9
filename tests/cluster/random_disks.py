#!/usr/bin/env python3
# test: check namespaces leases -- --steps 20 --shrink 0 --without restore_cluster,leave,reboot
# test[long]: soak namespaces leases limit=3600 -- --seed 100 --runs 8 --steps 60
"""The model of a cluster's disks: the commands that touch a disk, in random order, on two hosts. The rules:

- Each disk and each snapshot has the model's contents, until the user deletes it. That includes detached disks.
- A machine never runs with other contents, whatever files its host finds.
- A refusal needs a reason that the model knows, and changes no disk.
- When all is removed, nothing is left.
"""

import json
import pathlib
import shutil
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "lib"))
# pylint: disable=wrong-import-position
import model
from disk_guest import Guest, summary
from hosts import BUILD, LIMIT, HostError, Hosts, Skipped
from model import Inapplicable, Wrong, operation

SIZE = 256 << 10
MACHINES = ("m1", "m2")
FILES = ("own:a", "own:b", "all:c")  # few names, so that different disks get the same one
SNAPSHOTS = ("s1", "s2")


class Disk:
    def __init__(self, path):
        self.path, self.data, self.is_local = path, bytearray(SIZE), path.startswith("own:")


class Machine:
    def __init__(self, name):
        self.name, self.disks, self.snapshots = name, {}, {}  # {ID: Disk}, and {name: {Disk: bytes}}
        self.uuid, self.host, self.runs = None, None, False

    def __str__(self):
        return self.name


def wait_until(what, condition):
    end = time.monotonic() + LIMIT
    while time.monotonic() < end:
        try:
            if condition():
                return
        except (HostError, FileNotFoundError):
            pass
        time.sleep(0.1)
    raise Wrong(f"waited in vain until {what}")


class World:
    def __init__(self, options):
        self.log, self.machines = [], []
        self.detached, self.old = {}, {}  # {file: Disk}
        self.abandoned = set()  # the volumes and snapshots that h2 had when it left
        lease = 50 if {"reboot", "leave", "restore_cluster"} <= set(options.without) else 8  # only these wait for its end
        self.hosts = Hosts(1, f"--lease {lease}s --deadline {lease - 1}s --stop 300ms --renew 1s", environment={"security": ""},
                           options='$(mkdir "$work/all" "$work/own1" "$work/own2")' + self.pools(1))
        self.work = pathlib.Path(self.hosts.work)
        self.hosts.count = 2
        self.hosts.sh(f"members=2; facts 2 {self.pools(2)}; network_add 2")
        self.join()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.hosts.close()

    @staticmethod
    def pools(host):
        return f' --host-pool "all=$work/all" --host-pool "own=$work/own{host},local"'

    def join(self):
        self.hosts.sh('host_boot 2 --role member --join "$(on 1 cluster token --quiet)@$(member_address 1)"')
        wait_until("both hosts are alive", lambda: self.hosts.alive() == 2)

    def ferry(self, *words, refusal=None):
        """`refusal` is a part of the message with which the command must fail."""
        self.log.append("ferry " + " ".join(map(str, words)))
        try:
            output = self.hosts.ferry(1, *map(str, words))
        except HostError as error:
            if refusal and refusal in str(error):
                return None
            raise Wrong(f"a command fails without a reason that the model knows\n{error}") from error
        if refusal:
            raise Wrong(f"a command succeeds instead of saying '{refusal}'")
        return output

    def file_of(self, path, host):
        pool, name = path.split(":")
        return self.work / (f"own{host}" if pool == "own" else pool) / name

    def guest(self, machine):
        return Guest(self.work / f"run{machine.host}" / machine.uuid)

    def pick(self, dice, runs=None):
        return dice.pick(machine for machine in self.machines if runs in (None, machine.runs))

    def await_boot(self, machine):
        wait_until(f"{machine} runs", lambda: not self.hosts.why_not_settled([machine.name]))
        shown = self.hosts.show(machine.name)
        machine.uuid, machine.host, machine.runs = shown["uuid"], int(shown["host"][1:]), True
        for disk in shown["description"]["disks"]:
            machine.disks.setdefault(disk["id"], Disk(disk["path"]))
        wait_until(f"{machine} has booted", self.guest(machine).has_booted)

    def boot(self, machine):
        self.ferry("vm", "start", machine)
        self.await_boot(machine)

    def halt(self, machine):
        if machine.runs:
            self.ferry("kill", machine)
        self.ferry("vm", "stop", machine, "--wait")
        machine.runs = False

    def verify(self):
        files = dict(self.detached)
        for machine in self.machines:
            files.update({self.file_of(disk.path, machine.host): disk for disk in machine.disks.values()})
            wanted = sorted(summary(disk.data, False) for disk in machine.disks.values())
            if machine.runs and sorted(self.guest(machine).disks().values()) != wanted:
                raise Wrong(f"the guest of {machine} sees other disks than the model has")
        for file, disk in files.items():
            if not file.exists() or file.read_bytes() != disk.data:
                raise Wrong(f"the disk {file} is lost or has wrong contents")

    # ---- machines and disks ----

    @operation(4, essential=True)
    def create(self, dice):
        machine = Machine(dice.pick(set(MACHINES) - set(map(str, self.machines))))
        self.ferry("vm", "create", machine, "--kernel", f"{BUILD}/guest/testguest.elf", "--append", "test=disks",
                   "--memory", "32M", "--restart", "always", "--disk", f"own:{SIZE >> 10}K")
        self.machines.append(machine)
        self.await_boot(machine)
        self.write_all(machine, dice)

    def write_all(self, machine, dice):
        self.log.append(f"(the guest of {machine} writes)")
        for name, disk in machine.disks.items():
            self.guest(machine).write(name, disk.data, dice)

    @operation(5, essential=True)
    def write(self, dice):
        self.write_all(self.pick(dice, runs=True), dice)

    @operation(5, essential=True)
    def start(self, dice):
        self.boot(self.pick(dice, runs=False))

    @operation(2)
    def stop(self, dice):
        self.halt(self.pick(dice, runs=True))

    @operation(4, essential=True)
    def add_disk(self, dice):
        machine = self.pick(dice)
        path = dice.pick(path for path in FILES if not self.file_of(path, machine.host).exists())
        self.halt(machine)
        self.ferry("vm", "set", machine, "--disk", f"{path},size={SIZE >> 10}K")
        self.boot(machine)
        self.write_all(machine, dice)

    @operation(3)
    def remove_disk(self, dice):
        machine = self.pick(dice)
        name = dice.pick(set(machine.disks) - {"disk0"})
        self.halt(machine)
        self.ferry("vm", "set", machine, "--remove", name)
        disk = machine.disks.pop(name)
        self.detached[self.file_of(disk.path, machine.host)] = disk

    def erase(self, machine):
        self.ferry("vm", "delete", machine, "--wait")
        self.machines.remove(machine)
        self.detached.update({self.file_of(disk.path, machine.host): disk for disk in machine.disks.values() if disk.path in FILES})

    @operation(1)
    def delete(self, dice):
        self.erase(self.pick(dice))

    def delete_file(self, file):
        """The named disks of a deleted machine are the user's files."""
        if pathlib.Path(f"{file}.epoch").exists():
            self.ferry("disk", "rm", f"{file.parent.name[:3]}:{file.name}", "--host", f"h{file.parent.name[3:] or 1}")
        else:
            file.unlink()

    @operation(1)
    def disk_rm(self, dice):
        file = self.work / dice.pick(file.relative_to(self.work) for file in self.detached)
        self.delete_file(file)
        del self.detached[file]

    @operation(2)
    def prune(self, dice):
        self.ferry("disk", "prune", "--cluster", *["--old"] * dice.chance(0.5))
        self.old = {file: disk for file, disk in self.old.items() if file.exists()}

    @operation(1)
    def missing_mount(self, dice):
        machine = self.pick(dice)
        self.halt(machine)
        file = self.file_of(dice.pick(disk.path for disk in machine.disks.values()), machine.host)
        files = (file, pathlib.Path(f"{file}.epoch"))
        older = [one.read_bytes() for one in files]
        self.boot(machine)
        self.write_all(machine, dice)
        self.halt(machine)
        self.log.append(f"(for one start, {file.name} is an older copy)")
        for one, data in zip(files, older):
            one.rename(self.work / one.name)
            one.write_bytes(data)
        self.ferry("vm", "start", machine)
        wait_until("the older copy is refused", lambda: "older copy" in self.hosts.show(machine.name)["reason"])
        self.halt(machine)
        for one in files:
            (self.work / one.name).rename(one)

    # ---- snapshots ----

    @operation(3)
    def snapshot(self, dice):
        machine = self.pick(dice)
        name = dice.pick(SNAPSHOTS)
        if machine.snapshots.pop(name, None):
            self.ferry("snapshot", "rm", machine, name)
        self.ferry("snapshot", machine, name, "--disks-only")
        machine.snapshots[name] = {disk: bytes(disk.data) for disk in machine.disks.values()}

    @operation(3)
    def restore(self, dice):
        machine = self.pick(dice)
        name = dice.pick(machine.snapshots)
        self.ferry("restore", machine, name, "--yes")
        for disk in machine.disks.values():
            disk.data[:] = machine.snapshots[name].get(disk, disk.data)
        self.await_boot(machine)

    @operation(2)
    def export(self, dice):
        machine, file = self.pick(dice), self.work / "export"
        name, disk = dice.pick([*machine.snapshots, *[""] * (not machine.runs)]), machine.disks["disk0"]
        file.unlink(missing_ok=True)
        self.ferry("disk", "export", f"{machine}/disk0", file, *["--snapshot", name] * bool(name))
        if file.read_bytes() != (machine.snapshots[name][disk] if name else disk.data):
            raise Wrong("an export has wrong contents")

    # ---- hosts ----

    def is_blocked(self, machine):
        """Whether another disk has the path of one of its disks on the other host."""
        places = {self.file_of(disk.path, 3 - machine.host): disk for disk in machine.disks.values() if disk.is_local}
        return any(file.exists() and self.old.get(file) is not disk for file, disk in places.items())

    def has_migrated(self, machine):
        for disk in machine.disks.values():
            if disk.is_local:
                self.old[self.file_of(disk.path, machine.host)] = disk
                self.old.pop(self.file_of(disk.path, 3 - machine.host), None)
        wait_until("the source has ended", lambda: not self.hosts.machine_pids(machine.host, machine.uuid))
        machine.host = 3 - machine.host

    @operation(6, essential=True)
    def migrate(self, dice):
        machine = self.pick(dice)
        is_blocked = self.is_blocked(machine)
        self.ferry("vm", "migrate", machine, "--to", f"h{3 - machine.host}", "--wait", *["--offline"] * (not machine.runs),
                   refusal=is_blocked and "exists on this host")
        if not is_blocked:
            self.has_migrated(machine)
        elif not machine.runs:
            wait_until("the source has ended", lambda: not self.hosts.machine_pids(machine.host, machine.uuid))

    def empty(self, host):
        leaving = [machine for machine in self.machines if machine.host == host]
        if not leaving or any(map(self.is_blocked, leaving)):
            raise Inapplicable
        self.ferry("cluster", "drain", f"h{host}", "--wait")
        for machine in leaving:
            self.has_migrated(machine)

    @operation(2)
    def drain(self, dice):
        self.empty(host := dice.pick((1, 2)))
        self.ferry("cluster", "undrain", f"h{host}")

    @operation(1)
    def leave(self, _dice):
        self.empty(2)
        self.log.append("(h2 leaves the cluster, and joins again)")
        self.hosts.ferry(2, "cluster", "leave")
        wait_until("h2 has left", lambda: not self.hosts.ferryd(2))
        self.hosts.sh("power_off 2")
        self.abandoned.update(self.work.glob("own2/*-????????*"))
        self.join()

    @operation(1)
    def reboot(self, _dice):
        self.log.append("(h2 loses power, and boots)")
        self.hosts.power_off(2)
        wait_until("h2 counts as dead", lambda: self.hosts.alive() == 1)
        self.hosts.boot(2)
        wait_until("both hosts are alive", lambda: self.hosts.alive() == 2)
        for machine in self.machines:
            if machine.runs and machine.host == 2:
                self.await_boot(machine)

    @operation(1)
    def restore_cluster(self, dice):
        """The backup knows neither the last writes, nor that the machine `late` has got its disk."""
        backup = self.work / "backup"
        for machine in self.machines:
            self.halt(machine)
            self.boot(machine)  # so that the backup knows how each migration has ended
            self.halt(machine)
        late = Machine("late")
        self.ferry("vm", "create", late, "--kernel", f"{BUILD}/guest/testguest.elf", "--append", "test=disks",
                   "--memory", "32M", "--disk", f"own:{SIZE >> 10}K", "--stopped", "--host", "h1")
        self.ferry("cluster", "backup", backup)
        self.ferry("vm", "set", late, "--host", "h2")
        self.machines.append(late)
        for machine in self.machines:
            self.boot(machine)
            self.write_all(machine, dice)
            self.halt(machine)
        for host in (1, 2):
            self.hosts.sh(f"power_off {host}")
            shutil.rmtree(self.work / f"data{host}")
        self.hosts.sh(f"host_boot 1; await quiet on 1 cluster restore {backup}", must="the cluster is restored")
        backup.unlink()
        self.join()
        self.ferry("vm", "start", late)
        wait_until("a start without the disk is refused", lambda: "isn't here" in self.hosts.show("late")["reason"])
        self.halt(late)
        self.ferry("vm", "set", late, "--host", "h2")
        for machine in self.machines:
            self.boot(machine)
        self.verify()
        self.erase(late)

    def delete_abandoned(self):
        """A host that has joined again may be deleting them, too."""
        for file in filter(pathlib.Path.exists, self.abandoned):
            if file.is_dir():
                shutil.rmtree(file)
            elif not file.suffix:
                self.hosts.ferry(1, "disk", "rm", f"own:{file.name}", "--host", "h2")
        return not any(file.exists() for file in self.abandoned)

    def finish(self):
        for machine in list(self.machines):
            self.erase(machine)
        self.verify()
        wait_until("the machines' volumes are gone", lambda: set(self.work.glob("own?/*-????????*")) <= self.abandoned)
        wait_until("the abandoned files are deleted", self.delete_abandoned)
        for file in {*self.detached, *self.old}:
            if file.exists():
                self.delete_file(file)
        left = [*self.work.glob("own?/*"), *self.work.glob("all/*"), *json.loads(self.ferry("disk", "ls", "--cluster", "--format", "json"))]
        if left:
            raise Wrong(f"all is removed, but files are left\n{left}")


if __name__ == "__main__":
    try:
        sys.exit(model.main(World, model.arguments(__doc__).parse_args()))
    except Skipped as skipped:
        print(skipped)
