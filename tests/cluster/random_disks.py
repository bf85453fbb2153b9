#!/usr/bin/env python3
# test: check kvm namespaces leases -- --steps 20 --shrink 0 --without restore_cluster,leave,reboot,fail_return
# test[replica]: check kvm namespaces -- --shrink 0 --without restore_cluster,leave,reboot --replay create:1,replicate:1,replicate:2,add_file:2,migrate:1,replicate:1
# test[long]: soak kvm namespaces leases limit=3600 -- --seed 100 --runs 8 --steps 60
"""The model of a cluster's disks: the commands that touch a disk, in random order, on two hosts. The rules:

- Each disk and each snapshot has the model's contents, until the user deletes it. That includes detached disks.
- A machine never runs with other contents, whatever files its host finds.
- A refusal needs a reason that the model knows, and changes no disk.
- A user's file keeps its links and its mode, and changes only by the guest, a restore or a return. An edited copy stays.
- When all is removed, nothing is left.
"""

import json
import os
import pathlib
import re
import shutil
import signal
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "lib"))
# pylint: disable=wrong-import-position
import model
from disk_guest import Guest, summary
from hosts import LIMIT, HostError, Hosts, Skipped, send_signal
from model import Inapplicable, Wrong, operation

SIZE = 256 << 10
MACHINES = ("m1", "m2")
FILES = ("own:a", "own:b", "all:c")  # few names, so that different disks get the same one
SNAPSHOTS = ("s1", "s2")


class Disk:
    def __init__(self, path):
        self.path, self.data, self.is_local = path, bytearray(SIZE), path.startswith("own:")
        self.link = None  # another name of the file that the user has made


class Machine:
    def __init__(self, name):
        self.name, self.disks, self.snapshots = name, {}, {}  # {ID: Disk}, and {name: {Disk: bytes}}
        self.uuid, self.host, self.runs = None, None, False
        self.volumes = []  # the paths of all that ferry has named for the machine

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
        self.kept, self.edited = {}, set()  # {file: bytes} of old copies that are the user's or edited, and the edited ones
        self.users = {}  # {file: Disk} that the user has made
        self.abandoned = set()  # the volumes and snapshots that may outlast their machine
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
        wait_until("h2 knows that it has joined", lambda: self.hosts.ferry(1, "disk", "ls", "--host", "h2", "--format", "json"))

    def ferry(self, *words, refusal=None):
        """`refusal` is a part of the message with which the command must fail."""
        self.log.append("ferry " + " ".join(map(str, words)))
        try:
            output = self.hosts.ferry(1, *map(str, words))
        except HostError as error:
            if refusal and re.search(refusal, str(error)):
                return None
            raise Wrong(f"a command fails without a reason that the model knows\n{error}") from error
        if refusal:
            raise Wrong(f"a command succeeds instead of saying '{refusal}'")
        return output

    def await_deletion(self, what, *patterns):
        def find():
            return [str(file) for pattern in patterns for file in self.work.glob(pattern)]
        try:
            wait_until(what, lambda: not find())
        except Wrong as wrong:
            raise Wrong(f"{wrong}\n{find()}") from wrong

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
            machine.volumes += [disk["path"]] * (disk["path"] not in FILES)
        wait_until(f"{machine} has booted", self.guest(machine).has_booted)

    def boot(self, machine):
        self.ferry("vm", "start", machine, "--no-wait")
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
        for file, data in self.kept.items():
            if not file.exists() or data not in (None, file.read_bytes()):
                raise Wrong(f"the copy {file} is lost or has changed")
        for file, disk in self.users.items():
            if file.stat().st_mode & 0o777 != 0o640 or not file.samefile(disk.link or file):
                raise Wrong(f"the user's file {file} has lost its mode or its link")

    # ---- machines and disks ----

    @operation(4, essential=True)
    def create(self, dice):
        machine = Machine(dice.pick(set(MACHINES) - set(map(str, self.machines))))
        self.ferry("vm", "create", machine, "--kernel", self.hosts.guest, "--append", "test=disks",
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
        if len(machine.disks) > 4:
            raise Inapplicable
        # ferry creates no empty disk while the other host has an unclaimed file of that name.
        others = {path: self.file_of(path, 3 - machine.host) for path in FILES if not self.file_of(path, machine.host).exists()}
        path = dice.pick(["own:", "all:", *(path for path, file in others.items() if not file.exists() or os.path.exists(f"{file}.epoch"))])
        self.attach(machine, f"{path}{',size=' * (path in FILES)}{SIZE >> 10}K", dice)

    def attach(self, machine, option, dice):
        if machine.runs and dice.chance(0.3):
            self.ferry("vm", "set", machine, "--disk", option)
            self.halt(machine)
        else:
            self.halt(machine)
            self.ferry("vm", "set", machine, "--disk", option)
        self.boot(machine)
        self.write_all(machine, dice)

    @operation(3, essential=True)
    def add_file(self, dice):
        machine, kind = self.pick(dice), dice.pick(("no", "a hard"))
        path = dice.pick(path for path in FILES[:2] if not self.file_of(path, machine.host).exists())
        file, link = self.file_of(path, machine.host), self.work / f"link{len(self.log)}"
        self.log.append(f"(the user makes {path}, with {kind} link)")
        link.write_bytes(bytes(SIZE))
        link.chmod(0o640)
        {"no": os.rename, "a hard": os.link}[kind](link, file)
        self.attach(machine, path, dice)
        disk = self.users[file] = next(disk for disk in machine.disks.values() if disk.path == path)
        disk.link = link if link.exists() else None

    def copies_of(self, machine):
        """Its old copies on the other host, by the IDs of its disks."""
        files = {name: self.file_of(disk.path, 3 - machine.host) for name, disk in machine.disks.items()}
        return {name: file for name, file in files.items() if self.old.get(file) is machine.disks[name]}

    @operation(2)
    def edit_copy(self, dice):
        copies = self.copies_of(self.pick(dice))
        file = copies[dice.pick(name for name, file in copies.items() if self.kept.get(file, True))]
        self.log.append(f"(the user edits the old copy {file.name})")
        before = file.stat()
        file.write_bytes(dice.randbytes(SIZE))
        if dice.chance(0.5):
            os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
        self.kept[file] = file.read_bytes()
        self.edited.add(file)

    @operation(4, essential=True)
    def outdate(self, dice):
        machine = self.pick(dice)
        copies = self.copies_of(machine)
        name = dice.pick(name for name, file in copies.items() if file in self.edited)
        self.ferry("disk", "outdate", f"{machine}/{name}", "--host", f"h{3 - machine.host}")
        self.edited.remove(copies[name])
        if copies[name] not in self.users:
            del self.kept[copies[name]]

    @operation(3)
    def remove_disk(self, dice):
        machine = self.pick(dice)
        name = dice.pick(set(machine.disks) - {"disk0"})
        self.halt(machine)
        self.ferry("vm", "set", machine, "--remove", name)
        disk = machine.disks.pop(name)
        self.detached[self.file_of(disk.path, machine.host)] = disk

    def forget(self, file):
        for files in (self.detached, self.old, self.kept, self.users):
            files.pop(file, None)
        self.edited.discard(file)

    def erase(self, machine, all_disks=False):
        self.ferry("vm", "delete", machine, "--wait", *["--all-disks"] * all_disks)
        attached = {disk.path for disk in machine.disks.values()}
        for path, file in {(path, self.file_of(path, host)) for path in machine.volumes for host in (1, 2)}:
            if all_disks or (path in attached and file not in self.edited):
                self.forget(file)
            else:
                self.abandoned.add(file)
        self.machines.remove(machine)
        self.detached.update({self.file_of(disk.path, machine.host): disk for disk in machine.disks.values() if disk.path in FILES})

    @operation(1)
    def delete(self, dice):
        self.erase(self.pick(dice), all_disks=dice.chance(0.3))

    @operation(1)
    def delete_lender(self, dice):
        """Another machine names one of the deleted machine's volumes by a plain path."""
        machine = self.pick(dice)
        name = dice.pick(name for name, disk in machine.disks.items() if disk.path not in FILES)
        disk = machine.disks[name]
        file = self.file_of(disk.path, machine.host)
        self.ferry("vm", "create", "reader", "--stopped", "--kernel", self.hosts.guest, "--disk", f"{file},ro,format=raw")
        self.erase(machine)
        wait_until("the hosts have cleaned up", lambda: machine.uuid not in self.hosts.ferry(1, "vm", "ls", "--all", "--wide"))
        self.ferry("vm", "delete", "reader", "--wait")
        self.detached[file] = disk
        self.abandoned.add(file)

    def delete_file(self, file):
        """The named disks of a deleted machine are the user's files."""
        if file.is_dir() or any(file.parent.glob(f"{file.name}.*")):
            self.ferry("disk", "rm", f"{file.parent.name[:3]}:{file.name}", "--host", f"h{file.parent.name[3:] or 1}")
            if file.exists() != (file in self.users):
                raise Wrong(f"disk rm is wrong about who has made {file}")
        file.unlink(missing_ok=True)
        self.forget(file)

    @operation(1)
    def disk_rm(self, dice):
        file = self.work / dice.pick(file.relative_to(self.work) for file in self.detached)
        self.delete_file(file)

    @operation(2)
    def prune(self, dice):
        self.ferry("prune", "disks", "--yes", "--cluster", *["--old"] * (old := dice.chance(0.5)))
        for machine in self.machines:
            other = 3 - machine.host
            states = {disk["name"]: disk["state"] for disk in self.hosts.call(1, "disk.list", host=f"h{other}")["disks"]}
            if any(self.work.glob(f"own{other}/*.ferry-{machine.uuid}")) != (f"{machine}/snapshots" in states):
                raise Wrong("the list of disks is wrong about copies of snapshots")
            if old and not self.edited and states.get(f"{machine}/snapshots") == "old":
                raise Wrong("prune leaves old copies of snapshots")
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
        self.ferry("vm", "start", machine, "--no-wait")
        wait_until("the older copy is refused", lambda: "outdated copy" in self.hosts.show(machine.name)["reason"])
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
        options = ["--yes"]
        if any(disk not in machine.disks.values() for disk in machine.snapshots[name]):
            self.ferry("restore", machine, name, *options, refusal="no longer attached as a writable disk")
            options.append("--force")
        self.ferry("restore", machine, name, *options)
        for disk in machine.disks.values():
            disk.data[:] = machine.snapshots[name].get(disk, disk.data)
        self.boot(machine)  # in case it was stopped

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
        """Whether another disk or an edited copy has the path of one of its disks on the other host."""
        places = {self.file_of(disk.path, 3 - machine.host): disk for disk in machine.disks.values() if disk.is_local}
        return any(file in self.edited or (file.exists() and self.old.get(file) is not disk) for file, disk in places.items())

    def has_migrated(self, machine):
        for disk in machine.disks.values():
            if disk.is_local:
                source, target = self.file_of(disk.path, machine.host), self.file_of(disk.path, 3 - machine.host)
                self.old[source] = disk
                self.old.pop(target, None)
                self.kept.pop(target, None)
                if source in self.users:
                    self.kept[source] = bytes(disk.data)
        machine.host = 3 - machine.host
        self.await_rest(machine)
        if (names := set(self.hosts.call(1, "vm.snapshot.list", name=machine.name)["names"])) != set(machine.snapshots):
            raise Wrong(f"{machine} has arrived with other snapshots than it had\n{names}")

    def await_rest(self, machine):
        """Waits until the other host has nothing to do with the machine."""
        other = 3 - machine.host
        wait_until("the other process has ended", lambda: not self.hosts.machine_pids(other, machine.uuid))
        wait_until("the migration is over", lambda: not any(
            disk["local"] and machine.name in disk["used_by"] for disk in self.hosts.call(1, "disk.list", host=f"h{other}")["disks"]))

    @operation(3)
    def fail_return(self, dice):
        machine = self.pick(dice, runs=True)
        copies, target = self.copies_of(machine), 3 - machine.host
        if "disk0" not in copies or self.is_blocked(machine):
            raise Inapplicable
        before = copies["disk0"].read_bytes()
        in_place = [file for file in copies.values() if file.stat().st_nlink > 1]
        staged = f"own{target}/{copies['disk0'].name}.incoming-*"
        # No switch is that short, so the migration continues until it is cancelled.
        self.ferry("vm", "migrate", machine, "--to", f"h{target}", "--bandwidth", "64K", "--downtime", "1ms", "--no-wait")
        wait_until("the copy begins", lambda: any(self.work.glob(staged)))
        if dice.chance(0.5):
            self.log.append("(the target's processes are killed)")
            for pid in self.hosts.machine_pids(target, machine.uuid):
                send_signal(pid, signal.SIGKILL)
        self.hosts.ferry(1, "vm", "migrate", machine.name, "--cancel", check=False)
        self.await_rest(machine)
        self.await_deletion("the incomplete copy is gone", staged)
        self.kept.update(dict.fromkeys(in_place))  # these may have any contents now
        if not copies["disk0"].exists() or copies["disk0"].read_bytes() != before:
            raise Wrong("a return that fails has changed the old copy")

    @operation(6, essential=True)
    def migrate(self, dice):
        machine = self.pick(dice)
        is_blocked = self.is_blocked(machine)
        self.ferry("vm", "migrate", machine, "--to", f"h{3 - machine.host}", "--wait", *["--offline"] * (not machine.runs),
                   refusal=is_blocked and "exists on (that host|the destination)|on the destination belongs to another machine")
        if not is_blocked:
            self.has_migrated(machine)
        elif not machine.runs:
            wait_until("the source has ended", lambda: not self.hosts.machine_pids(machine.host, machine.uuid))

    def await_replica(self, machine, state):
        wait_until(f"the replica of {machine} is {state}", lambda: self.hosts.show(machine.name)["replica"]["state"] == state)

    def fail_over(self, machine, dice):
        """Starts a stopped machine from its replica. No writes are lost, so the old disks become the new replica."""
        host = machine.host
        self.ferry("start", machine, "--from-replica", "--yes")
        self.await_boot(machine)
        if machine.host == host:
            raise Wrong("--from-replica has started the machine's own disks")
        self.write_all(machine, dice)
        self.await_replica(machine, "current")
        if lost := list(self.work.glob(f"own{host}/**/*.lost-*")):
            raise Wrong(f"a failover without any loss has left {lost[0]}")

    @operation(2)
    def replicate(self, dice):
        """Keeps a replica for a while, which takes the place of any old copies."""
        machine = self.pick(dice, runs=True)
        command = ("set", machine, "--replica", "auto", "--max-loss", "1m")
        if not all(disk.is_local for disk in machine.disks.values()):
            self.ferry(*command, refusal="isn't in a local directory pool")
            return
        if self.is_blocked(machine) or any(file.stat().st_nlink > 1 for file in self.copies_of(machine).values()):
            raise Inapplicable
        self.ferry(*command)
        self.await_replica(machine, "current")
        self.write_all(machine, dice)
        self.halt(machine)
        self.await_replica(machine, "exact")
        wait_until("the replica has the model's contents", lambda: all(
            self.file_of(disk.path, 3 - machine.host).read_bytes() == disk.data for disk in machine.disks.values()))
        if not machine.snapshots and not any(disk in self.users.values() for disk in machine.disks.values()):
            self.fail_over(machine, dice)
        self.ferry("set", machine, "--replica", "off")
        self.boot(machine)
        self.await_deletion("the replica is deleted", f"own{3 - machine.host}/.replicas/{machine.uuid}")
        for disk in machine.disks.values():
            file = self.file_of(disk.path, 3 - machine.host)
            if file in self.users:
                self.kept[file] = bytes(disk.data)
            elif file.exists():
                raise Wrong(f"the replica's image {file} is left")
            else:
                self.forget(file)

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
        self.abandoned.update(file for file in self.work.glob("own2/*-????????*") if file.is_dir() or not file.suffix)
        self.join()

    @operation(1)
    def reboot(self, _dice):
        self.log.append("(h2 loses power, and boots)")
        self.hosts.power_off(2)
        wait_until("h2 counts as dead", lambda: any(host["state"] == "dead" for host in self.hosts.call_any("cluster.hosts")["hosts"]))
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
            self.boot(machine)  # so that the backup knows how each migration ended
            self.halt(machine)
        late = Machine("late")
        self.ferry("vm", "create", late, "--kernel", self.hosts.guest, "--append", "test=disks",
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
        self.ferry("vm", "start", late, "--no-wait")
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
            self.hosts.ferry(1, "disk", "rm", f"{file.parent.name[:3]}:{file.name}", "--host", f"h{file.parent.name[3:] or 1}")
        return not any(file.exists() for file in self.abandoned)

    def finish(self):
        for machine in list(self.machines):
            self.erase(machine)
        self.verify()
        wait_until("the machines' volumes are gone", lambda: {*self.work.glob("own?/*-????????"), *self.work.glob("all/*-????????")} <= self.abandoned)
        wait_until("the abandoned files are deleted", self.delete_abandoned)
        for file in {*self.detached, *self.old}:
            if file.exists():
                self.delete_file(file)
        self.await_deletion("the pools are empty", "own?/[!.]*", "all/[!.]*")  # a host deletes a volume's side files last
        if left := json.loads(self.ferry("disk", "ls", "--cluster", "--format", "json")):
            raise Wrong(f"all is removed, but disks are listed\n{left}")


if __name__ == "__main__":
    try:
        sys.exit(model.main(World, model.arguments(__doc__).parse_args()))
    except Skipped as skipped:
        print(skipped)
