#!/usr/bin/env python3
# test: check kvm -- --seed 1 --steps 40 --shrink 0
# test[long]: soak kvm cpu limit=3600 -- --seed 100 --runs 40 --steps 80
"""Two hosts share a repository. Their machines have the same names, hosts are lost and return with stale copies, old backups are
removed, and files rot. The rules:

- The newest good backup of each living machine is never deleted, and a restore returns the model's contents.
- The real copy of a machine can always be backed up, and restic reads that backup, also after damage that ferry has found.
- No restore guesses which machine a name means, or gives away the identity of a machine that is known to live.
"""

import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "lib"))
# pylint: disable=wrong-import-position
import model
import stand_in
from backup_model import BLOB, Repository
from model import Inapplicable, Wrong, operation
from single_hosts import ROOT, WAIT_SECONDS, wait_until

NAMES, RULES = ("db", "web"), ("1", "2", "7d")


class Machine:
    """All that has had one UUID."""

    def __init__(self, uuid, number):
        self.uuid, self.number = uuid, number
        self.real = None  # its Copy
        self.good = None  # the ID of the real copy's last backup, unless that is damaged
        self.is_known = False  # the repository has a backup of the real copy

    def __str__(self):
        return f"machine {self.number}"


class Copy:
    def __init__(self, machine, host, name, path):
        self.machine, self.host, self.name, self.path = machine, host, name, pathlib.Path(path)

    def __str__(self):
        return f"{self.name} on {self.host}"


class World:
    def __init__(self, options):
        self.programs, self.work = options.programs, pathlib.Path(tempfile.mkdtemp(prefix="ferry-history."))
        self.repository = Repository(self.work)
        self.hosts, self.lost = ["a", "b"], None
        self.machines, self.copies, self.log = [], [], []
        self.backups = {}  # {ID: (Machine, its name then, the disk's bytes)}, the oldest first
        self.damaged, self.checked = set(), None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        shutil.rmtree(self.work)

    def ferry(self, host, *words, logs=True):
        if words[0] == "backup":
            option = "--from" if words[1] in ("restore", "verify", "prune") else "--to"
            words += (option, self.repository.path, "--password-file", self.repository.password)
        if logs:
            self.log.append(f"{host}: ferry {' '.join(map(str, words))}".replace(str(self.work), "."))
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.work), "FERRY_CLUSTER": "none",
                       "FERRY_RUNTIME_DIR": str(self.work / host)} | stand_in.environment()
        return subprocess.run([self.programs / "ferry", *words], env=environment, stdin=subprocess.DEVNULL, capture_output=True,
                              text=True, timeout=WAIT_SECONDS, check=False)

    def must(self, host, *words, logs=True):
        done = self.ferry(host, *words, logs=logs)
        if done.returncode:
            raise Wrong(f"ferry {words[0]} fails\n{done.stderr}")
        return done.stdout

    def up(self):
        return [host for host in self.hosts if host != self.lost]

    def pick_copy(self, dice, condition=lambda copy: True):
        return dice.pick(copy for copy in self.copies if copy.host != self.lost and condition(copy))

    def free_names(self, host):
        return sorted({*NAMES, "spare"} - {copy.name for copy in self.copies if copy.host == host})

    def adopt(self, host, name):
        """Takes note of a machine that a command has made."""
        described = json.loads(self.must(host, "inspect", name, logs=False))
        machine = next((machine for machine in self.machines if machine.uuid == described["uuid"]), None)
        if not machine:
            self.machines.append(machine := Machine(described["uuid"], len(self.machines)))
        self.copies.append(Copy(machine, host, name, described["disks"][0]["path"]))
        return self.copies[-1]

    @staticmethod
    def make_real(copy):
        copy.machine.real, copy.machine.good, copy.machine.is_known = copy, None, False

    @operation(3, essential=True)
    def create(self, dice):
        host = dice.pick(self.up())
        name, disk = dice.pick(set(self.free_names(host)) & set(NAMES)), self.work / f"disk{len(self.log)}"
        disk.write_bytes(bytes(512) + dice.randbytes(2 * BLOB))
        self.must(host, "run", ROOT / "build/guest/testguest.elf", "--name", name, "-d", "-a", "test=idle", "-m", "32M", "--disk", disk)
        self.must(host, "kill", name)
        wait_until(lambda: not json.loads(self.must(host, "ps", "--format", "json", logs=False)), f"the end of {name}")
        self.make_real(self.adopt(host, name))

    def back_up(self, copy, dice, *options):
        machine, before = copy.machine, self.repository.backups()
        if dice.chance(0.7):
            with open(copy.path, "r+b") as disk:
                os.pwrite(disk.fileno(), dice.randbytes(512), dice.choice((512, BLOB)))
        rule = ("--keep", dice.choice(RULES)) if dice.chance(0.6) else ()
        done = self.ferry(copy.host, "backup", copy.name, *rule, *options)
        for backup in self.repository.backups() - before:
            self.backups[backup] = machine, copy.name, copy.path.read_bytes()
            self.repository.compare(backup, {"disk0": self.backups[backup][2]})
            if copy is machine.real:
                machine.good, machine.is_known = backup, True
        if copy is machine.real and done.returncode and not self.forget_damaged(done):
            raise Wrong(f"the backup of the real machine fails\n{done.stderr}")

    def forget_damaged(self, done):
        """Follows ferry's advice, which must only name backups that are damaged."""
        advice = re.search(r"corrupt backups.* run: restic forget ([0-9a-f ]+)", done.stderr)
        if advice and not set(advice[1].split()) <= {backup[:8] for backup in self.damaged}:
            raise Wrong(f"an intact backup is called damaged\n{done.stderr}")
        if advice:
            self.repository.restic("forget", *advice[1].split())
            for machine in self.machines:  # its last backup may have been the only sign of its life
                machine.is_known &= bool(machine.good)
        return bool(advice)

    @operation(20, essential=True)
    def backup(self, dice):
        """As a timer does, whether the copy is the real one or not."""
        self.back_up(self.pick_copy(dice), dice)

    @operation(3)
    def prune(self, dice):
        copy = self.pick_copy(dice)
        others = {backup for backup in self.present() if self.backups[backup][0] is not copy.machine}
        done = self.ferry(copy.host, "backup", "prune", copy.name, "--keep", dice.choice(RULES))
        if others - self.repository.backups():
            raise Wrong(f"another machine has lost backups\n{done.stderr}")

    @operation(4, essential=True)
    def lose_or_repair_host(self, dice):
        if self.lost:
            self.log.append(f"{self.lost} returns")
            host, self.lost = self.lost, None
            for copy in self.copies:  # its timer makes up for what it has missed
                if copy.host == host and dice.chance(0.8):
                    self.back_up(copy, dice)
            return
        self.lost = dice.pick({machine.real.host for machine in self.machines if machine.real and self.usable(machine)})
        self.log.append(f"{self.lost} is lost")
        for machine in self.machines:
            if machine.real and machine.real.host == self.lost and self.usable(machine):
                self.replace(machine, dice)

    def present(self):
        present = self.repository.backups()
        return [backup for backup in self.backups if backup in present]

    def usable(self, machine):
        return [backup for backup in self.present() if self.backups[backup][0] is machine and backup not in self.damaged]

    def replace(self, machine, dice):
        """Restores a machine of the lost host on the other one, at times from an older backup."""
        host, old = self.up()[0], machine.real
        for stale in [copy for copy in self.copies if copy.host == host and copy.machine is machine]:
            self.remove_copy(stale)
        if not self.free_names(host):
            return
        name = old.name if old.name in self.free_names(host) else self.free_names(host)[0]
        backup = machine.good if machine.good and dice.chance(0.7) else dice.choice(self.usable(machine))
        at = () if backup == machine.good else ("--at", backup[:12])
        words = ("--name", name, "--declare-dead", *at)
        # A name that the host has itself means that machine.
        if at or name != old.name or self.ferry(host, "backup", "restore", old.name, *words).returncode:
            self.must(host, "backup", "restore", machine.uuid, *words)
        copy = self.adopt(host, name)
        if copy.machine is not machine:
            raise Wrong(f"the restore has guessed which machine a name means\n{copy} is {copy.machine}")
        if copy.path.read_bytes() != self.backups[backup][2]:
            raise Wrong(f"the restored machine has other contents\n{copy}")
        self.make_real(copy)
        if dice.chance(0.8):
            self.back_up(copy, dice)

    def remove_copy(self, copy):
        self.must(copy.host, "rm", "--yes", copy.name)
        self.copies.remove(copy)
        if copy is copy.machine.real:
            copy.machine.real = copy.machine.good = None

    @operation(2)
    def remove(self, dice):
        self.remove_copy(self.pick_copy(dice))

    @operation(3)
    def restore_without_declaration(self, dice):
        host, machine = dice.pick(self.up()), dice.pick(machine for machine in self.machines if self.usable(machine))
        name = dice.pick(self.free_names(host))
        self.must(host, "backup", "restore", machine.uuid, "--name", name, "--at", self.usable(machine)[-1][:12])
        copy = self.adopt(host, name)
        if copy.machine is machine and machine.real and machine.is_known:
            raise Wrong(f"a living machine's identity is given away\n{machine}")
        self.make_real(copy)

    @operation(2)
    def declare_real(self, dice):
        copy = self.pick_copy(dice, lambda copy: copy is not copy.machine.real and copy.machine.good)
        self.make_real(copy)
        self.back_up(copy, dice, "--declare-real")

    @operation(2)
    def damage(self, dice):
        """Four bytes of a pack rot, and somebody verifies all backups."""
        packs = sorted(self.repository.path.glob("data/*/*"), key=lambda path: path.stat().st_size)
        if self.damaged & set(self.present()) or not packs:
            raise Inapplicable
        pack, host = packs[int(dice.random() * len(packs))], dice.pick(self.up())
        intact = pack.read_bytes()
        at = int(dice.random() * (len(intact) - 4))
        pack.chmod(0o600)
        pack.write_bytes(intact[:at] + bytes(byte ^ 1 for byte in intact[at:at + 4]) + intact[at + 4:])
        found = {backup for backup in self.present()
                 if self.ferry(host, "backup", "verify", self.backups[backup][0].uuid, "--at", backup[:12], logs=False).returncode}
        if not found:
            pack.write_bytes(intact)  # nobody can know about it
            return
        self.log.append(f"{host}: a pack rots, and ferry backup verify finds {len(found)} damaged backups")
        self.damaged |= found
        for machine in self.machines:
            machine.good = None if machine.good in found else machine.good

    def verify(self):
        present, output = self.repository.backups(), self.work / "output"
        state = present, [machine.good for machine in self.machines]
        for machine in self.machines if state != self.checked else ():
            if not machine.good:
                continue
            if machine.good not in present:
                raise Wrong(f"the newest backup of a living machine is deleted\n{machine}")
            self.must("reader", "backup", "restore", machine.uuid, "--disk", "disk0", "--output", output, logs=False)
            if output.read_bytes() != self.backups[machine.good][2]:
                raise Wrong(f"a restore doesn't return the real machine's contents\n{machine}")
            output.unlink()
        self.checked = state

    def finish(self):
        if not self.damaged:
            self.repository.restic("check", "--no-lock", "--read-data")


if __name__ == "__main__":
    PARSER = model.arguments(__doc__)
    PARSER.add_argument("--programs", type=pathlib.Path, default=ROOT / "build", metavar="DIR", help="where ferry is")
    sys.exit(model.main(World, PARSER.parse_args()))
