"""Clones and their templates in the model of disks (tests/machine/disks/random_commands.py)."""

import itertools
import signal

from disk_guest import read_disk
from disk_model import Attachment, Disk, Machine, UserFile
from model import Wrong, operation
from single_hosts import ROOT

CLONES = ("c1", "c2")


class CloneOperations:
    def clone_doubt(self, machine, snapshot, clone):
        disks = machine.snapshots[snapshot].disks if snapshot else machine.disks
        present = {disk.lineage for disk, read_only in machine.saved.values() if read_only}
        if snapshot and any(read_only and disk.lineage not in present for disk, read_only in disks.values()):
            return "the machine no longer has a read-only disk"
        if snapshot and any(read_only and isinstance(disk, UserFile) for disk, read_only in [*disks.values(), *machine.saved.values()]):
            return "the user's read-only file may have changed, or be in use"
        shared = [attachment for attachment in disks.values() if attachment.read_only]
        return self.obstacles(clone, shared)["may_refuse"] or self.obstacles(machine, machine.disks.values())["may_refuse"]

    def cloned(self, machine, snapshot, clone):
        state = machine.snapshots[snapshot] if snapshot else self.present_state(machine, machine.runs)
        described = self.described_disks(clone)
        files = {path: file for file in self.files[clone.host].values() for path in (file.path, *file.links)}
        for disk_id, (disk, read_only) in state.disks.items():
            path = described.get(disk_id, {}).get("path", "")
            if not read_only:
                disk = Disk(state.contents[disk_id])
            elif not path and snapshot and (disk, True) not in machine.saved.values():
                continue
            elif path.endswith(f"/{clone.name}/seed.iso"):
                if (seed := read_disk(clone.host.outside(path))) == disk.data:
                    raise Wrong(f"{clone} has the seed of its original")
                disk = Disk(seed)
            else:
                disk = files.get(path) or Disk(disk.data)
            clone.saved[disk_id] = Attachment(disk, read_only)
        self.machines.append(clone)
        self.touched |= {machine, clone}
        if clone.name in {entry["name"] for entry in self.query(clone.host, "ps")}:
            clone.live = dict(clone.saved)

    def await_clone(self, clone):
        """A guest that continues from memory has an earlier console, and doesn't boot."""
        if clone.runs and not (clone.guest.directory / "console.earlier").exists():
            self.booted(clone)

    def pick_original(self, dice):
        machine = self.pick_machine(dice)
        name = dice.pick(set(CLONES) - {other.name for other in self.machines})
        return machine, dice.pick([*machine.snapshots, None]), Machine(name, machine.host)

    @staticmethod
    def clone_command(machine, snapshot, clone):
        return "clone", machine.name + f"/{snapshot}" * bool(snapshot), "--name", clone.name

    @operation(8)
    def clone(self, dice):
        machine, snapshot, clone = self.pick_original(dice)
        options = dice.choice([[], [], ["--disks-only"], ["--no-start"]])
        fails = dice.chance(0.15) and "--no-start" not in options and "no machine can start"
        if self.ferry(machine.host, *self.clone_command(machine, snapshot, clone), *options, must_refuse=fails,
                      may_refuse=self.clone_doubt(machine, snapshot, clone),
                      program=self.broken_program(machine.host) if fails else ("ferry",)):
            self.cloned(machine, snapshot, clone)
            if clone.runs == ("--no-start" in options):
                raise Wrong(f"{clone} is in the wrong state")
            self.await_clone(clone)

    def kill_cloning(self, machine, snapshot, clone, step, loses_power):
        """Afterwards the clone is whole, or it can't start and can be removed. Returns the command's status."""
        host, words = machine.host, self.clone_command(machine, snapshot, clone)
        self.note(host, f"ferry {' '.join(words)}, killed before step {step}")
        libraries = f"{host.environment.get('LD_PRELOAD', '')} {ROOT}/build/tests/machine/disks/kill_at_step.so"
        status, _, errors = self.call(host, f"LD_PRELOAD={libraries}", f"FERRY_DEBUG_KILL_AT_STEP={step}", "ferry", *words, program=("env",))
        if status not in (0, -signal.SIGKILL) and not self.clone_doubt(machine, snapshot, clone):
            raise Wrong(f"ferry clone is refused without a reason: {errors}")
        if loses_power and machine.saved == machine.disks:
            self.reboot_host(host)
        directory = host.outside(host.data / "machines" / clone.name)
        if not status or (directory / "description.json").exists():
            self.cloned(machine, snapshot, clone)
            self.await_clone(clone)
        elif directory.exists():
            self.ferry(host, "start", clone.name, must_refuse="the clone is incomplete")
            self.ferry(host, "rm", clone.name)
        self.ferry(host, "prune", "templates", "--yes")
        if unused := [entry for entry in self.query(host, "disk", "ls") if "template" in entry and not entry["used_by"]]:
            raise Wrong(f"a template is left\n{unused}")
        self.touched.add(machine)
        return status

    @operation(3)
    def clone_killed(self, dice):
        self.kill_cloning(*self.pick_original(dice), dice.randrange(60), dice.chance(0.3))

    def kill_cloning_at_each_step(self, machine, snapshot):
        for step in itertools.count():
            clone = Machine("m0", machine.host)
            status = self.kill_cloning(machine, snapshot, clone, step, bool(machine.host.file_system) and not machine.runs)
            if clone in self.machines and not clone.runs:
                self.ferry(clone.host, "start", clone.name)
                self.booted(clone)
            self.verify()
            if clone in self.machines:
                self.remove(clone)
                self.ferry(clone.host, "prune", "templates", "--yes")
            if status != -signal.SIGKILL:
                break
        if status or step < 10:
            raise Wrong(f"ferry clone has ended with status {status} after {step} steps")
        print(f"# killed at each of {step} steps")

    @operation(0)
    def each_step_of_running(self, dice):
        self.kill_cloning_at_each_step(self.pick_machine(dice, lambda machine: machine.runs), None)

    @operation(0)
    def each_step_of_stopped(self, dice):
        self.kill_cloning_at_each_step(self.pick_machine(dice, lambda machine: not machine.runs), None)

    @operation(0)
    def each_step_of_snapshot(self, dice):
        self.kill_cloning_at_each_step(*self.pick_snapshot(dice)[:2])

    @operation(2)
    def prune_everything(self, dice):
        """verify() notices if a clone has lost its base."""
        host = self.pick_host(dice)
        self.ferry(host, "prune", "--yes")
