#!/usr/bin/env python3
# test: check kvm namespaces leases
# test[long]: soak kvm namespaces leases limit=3600 -- --seed 100 --runs 8 --rounds 6
# test[false-promise]: soak kvm namespaces leases -- --mutant UNDECLARED_IS_SHARED
"""Checks that the cluster does what its status promises.

Each round creates machines on one host from random shared, local and pinned resources, reads what the status promises for the loss
of that host, and then kills or drains it. Six rounds do both to each of the three hosts.

- After a kill, exactly the promised machines run elsewhere, and all others are reported as stuck.
- After a drain, the same holds for the promised machines plus those whose files can be copied.
- `ferry info` agrees with the status, and names a resource that really ties the machine.
- Machines that never were protected don't degrade the cluster.

Each host has its own directory at the path $work/private. Private disks have stale copies on the other hosts, so that a failover
that must not happen would succeed.
"""

import argparse
import itertools
import json
import os
import random
import shutil
import sys
import time
from dataclasses import dataclass, field

sys.dont_write_bytecode = True
sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "lib"))
from hosts import BUILD, LIMIT, HostError, Hosts, Skipped, end_properly, report

MACHINES = 8  # in each round
FILES = ["disk", "base", "iso", "kernel", "initrd"]
# "pair" is a pool that only h1 and h2 declare. "undeclared" is a directory that all hosts share, but that isn't in a pool.
SHARED_PLACES = ["shared", "shared-path", "pair"]
TYING_PLACES = ["local", "local-path", "private", "undeclared"]
SHARED = [*itertools.product(FILES, SHARED_PLACES), ("nic", "user"), ("nic", "cluster"), ("nic", "declared")]
TYING = [*itertools.product(FILES, TYING_PLACES), ("nic", "private"), ("nic", "undeclared")]


class Mismatch(Exception):
    """The cluster didn't do what it reported."""


class BrokenPromise(Mismatch):
    """A machine didn't fail over although the status had promised it."""


@dataclass
class Machine:
    name: str
    uuid: str = ""
    options: list = field(default_factory=list)
    ties: list = field(default_factory=list)  # names of the resources that prevent a failover
    can_migrate: bool = True


def await_true(what, condition):
    end = time.monotonic() + LIMIT
    while time.monotonic() < end:
        try:
            if result := condition():
                return result
        except HostError:
            pass  # the store may be electing a leader
        time.sleep(0.2)
    raise Mismatch(f"timed out waiting until {what}")


def deal(choices, generator):
    """Yields every choice once before it repeats any, so that a short run covers most of them."""
    while True:
        yield from generator.sample(choices, len(choices))


def prepare_hosts(hosts):
    hosts.sh('chmod 711 "$work"; mkdir "$work/private" "$work/pair" "$work/undeclared"')
    nets = " ".join(f"--host-net declared{i}" for i in range(MACHINES))
    for host in hosts.numbers():
        os.makedirs(f"{hosts.work}/private{host}/own")
        pair = "--host-pool pair=$work/pair" if host != 3 else ""
        hosts.sh(f"facts {host} --host-cpus 32 --host-memory 4G --host-pool own=$work/private/own,local {pair} {nets}")


class Run:
    def __init__(self, hosts, seed):
        self.hosts, self.random = hosts, random.Random(seed)
        self.shared, self.tying = deal(SHARED, self.random), deal(TYING, self.random)
        self.victim = self.asked = None
        self.has_taps = os.access("/dev/net/tun", os.W_OK)
        if self.has_taps:
            hosts.ferry(1, "net", "create", "cluster", "--cluster", "--no-encryption")

    # ---- machines ----

    def create_file(self, name, kind, place):
        """Returns the name by which a machine refers to the new file."""
        work = self.hosts.work
        directory, prefix = {
            "shared": ("shared", "shared:"),
            "shared-path": ("shared", f"{work}/shared/"),
            "pair": ("pair", "pair:") if self.victim != 3 else ("shared", "shared:"),
            "local": ("private{}/own", "own:"),
            "local-path": ("private{}/own", f"{work}/private/own/"),
            "private": ("private{}", f"{work}/private/"),
            "undeclared": ("undeclared", f"{work}/undeclared/"),
        }[place]
        for host in self.hosts.numbers() if (kind, place) == ("disk", "private") else [self.victim]:
            path = f"{work}/{directory.format(host)}/{name}"
            if kind == "kernel":
                shutil.copy(self.hosts.guest, path)
            else:
                with open(path, "wb") as file:
                    file.truncate(1 << 20)
        return prefix + name

    def add_file(self, machine, kind, place):
        name = f"{machine.name}.{kind}"
        path = self.create_file(name, kind, place)
        overlay_pool = "own" if place.startswith("local") else "shared"
        machine.options += {
            "disk": ["--disk", f"{path},format=raw"],
            "base": ["--disk", f"{overlay_pool}:{name}.overlay,base={path}"],
            "iso": ["--disk", f"{path},ro,format=raw"],
            "kernel": ["--kernel", path],
            "initrd": ["--initrd", path],
        }[kind]
        return name

    def add_nic(self, machine, index, place):
        if place in ("user", "cluster"):
            machine.options += ["--net", place]
            return place
        tap = f"private{self.victim}-{index}" if place == "private" else f"{place}{index}"
        for host in [self.victim] if place == "private" else self.hosts.numbers():
            self.hosts.sh(f'ip -n "$net-{host}" tuntap add {tap} mode tap')
        machine.options += ["--net", f"tap={tap}"]
        return tap

    def create_machine(self, name, index):
        """Every fourth machine starts with only shared resources."""
        machine = Machine(name)
        places = {"kernel": "shared"}
        places.update(itertools.islice(self.shared, self.random.randint(1, 3)))
        places.update(itertools.islice(self.tying, self.random.choice([1, 1, 2]) if index % 4 else 0))
        if not self.has_taps:
            places.pop("nic", None)
        for kind, place in places.items():
            resource = self.add_nic(machine, index, place) if kind == "nic" else self.add_file(machine, kind, place)
            if place in TYING_PLACES:
                machine.ties.append(resource)
            if place == "private" and kind in ("disk", "nic"):
                machine.can_migrate = False
        print(f"# {name}: {places}", flush=True)
        machine.uuid = self.hosts.ferry(self.victim, "vm", "create", name, "--append", "test=idle", "--memory", "32M", "--restart",
                                        "always", "--host", f"h{self.victim}", "--wait", *machine.options)
        self.hosts.ferry(self.victim, "set", name, "--any-host")
        if index == MACHINES // 2:  # a pending change prevents a failover, but not a migration
            machine.ties.append(self.create_file(f"{name}.pending", "kernel", "undeclared"))
            self.hosts.ferry(self.victim, "set", name, "--kernel", machine.ties[-1])
        return machine

    def show(self, machine):
        return self.hosts.call(self.asked, "vm.show", name=machine.name)

    def runs_on(self, machine):
        """Asks the processes rather than the records."""
        return [host for host, _ in self.hosts.hosts_that_run(machine.uuid)]

    def has_moved(self, machine):
        return self.runs_on(machine) not in ([], [self.victim])

    # ---- the promise ----

    def read_loss(self, machines):
        """Returns the status's entry for the victim, once the cluster is healthy and protects all machines that have no ties."""
        status = self.hosts.call(self.asked, "cluster.status")
        loss = next((loss for loss in status["room"] if loss["host"] == f"h{self.victim}"), None)
        if status["warnings"] or not loss or loss["machines"] != len(machines):
            return None
        tied = {machine.name for machine in machines if machine.ties}
        return loss if all(stranded["name"] in tied for stranded in loss["stranded"]) else None

    def read_promised(self, machines):
        loss = await_true("the status is clean, and protects the machines without ties", lambda: self.read_loss(machines))
        reasons = {stranded["name"]: stranded["reason"] for stranded in loss["stranded"]}
        for machine in machines:
            info = json.loads(self.hosts.ferry(self.asked, "info", machine.name, "--format", "json"))
            reason = reasons.get(machine.name, "")
            if info["protected"] != (not reason) or reason not in info["protection"]:
                raise Mismatch(f"{machine.name}: the status reports '{reason}', but info reports '{info['protection']}'")
            if reason and not any(tie in reason for tie in machine.ties):
                raise Mismatch(f"{machine.name}: '{reason}' names none of {machine.ties}")
        return [machine for machine in machines if machine.name not in reasons]

    # ---- the outcome ----

    def has_failed_over(self, machine):
        reason = self.show(machine)["verdict_reason"]
        if "keeps failing" in reason:
            raise BrokenPromise(f"{machine.name} was promised a failover, but {reason}")
        return self.has_moved(machine)

    def is_stuck(self, machine):
        """A drain only gives up after several attempts, which would take too long here."""
        shown = self.show(machine)
        return shown["verdict"] == "stuck" or shown.get("migration", {}).get("stage") == "aborted"

    def expect_stuck(self, machine, hosts):
        await_true(f"{machine.name} is reported as stuck", lambda: self.has_moved(machine) or self.is_stuck(machine))
        if self.has_moved(machine):
            raise Mismatch(f"{machine.name} left its host despite {machine.ties}")
        await_true(f"{machine.name} runs on the hosts {hosts}", lambda: self.runs_on(machine) == hosts)

    def kill(self, machines, promised):
        self.hosts.power_off(self.victim)
        for machine in promised:
            await_true(f"{machine.name} fails over", lambda: self.has_failed_over(machine))
        for machine in machines:
            if machine.ties:
                self.expect_stuck(machine, [])
        self.hosts.boot(self.victim)
        for machine in machines:
            if machine.ties:
                await_true(f"{machine.name} restarts on its own host", lambda: self.runs_on(machine) == [self.victim])

    def drain(self, machines, promised):
        self.hosts.call(self.asked, "cluster.drain", timeout=LIMIT, host=f"h{self.victim}")
        for machine in machines:
            if machine in promised or machine.can_migrate:
                await_true(f"{machine.name} migrates", lambda: self.has_moved(machine))
            else:
                self.expect_stuck(machine, [self.victim])
        self.hosts.ferry(self.asked, "cluster", "undrain", f"h{self.victim}")

    def play_round(self, number):
        self.victim = 3 - number % 3
        self.asked = self.victim % 3 + 1
        event = self.drain if number % 2 else self.kill
        machines = [self.create_machine(f"m{number}-{index}", index) for index in range(MACHINES)]
        promised = self.read_promised(machines)
        event(machines, promised)
        self.hosts.ferry(self.asked, "rm", "--force", "--yes", *(machine.name for machine in machines))
        report(True, f"the {event.__name__} of h{self.victim} matches the status, which protected {len(promised)} of {MACHINES} machines")


def run_seed(seed, options):
    environment = {"security": ""}  # with certificates, so that hosts can query each other
    if options.mutant:
        environment.update(FERRYD=f"{BUILD}/defects/ferryd", FERRY_MUTANT=options.mutant)
    with Hosts(3, lease="--lease 10s --deadline 8s --stop 500ms --renew 400ms", election="--heartbeat 100ms --election 1s-2s",
               environment=environment, prepare=prepare_hosts) as hosts:
        run = Run(hosts, seed)
        try:
            for number in range(options.rounds):
                run.play_round(number)
        except (Mismatch, HostError) as error:
            if options.mutant and isinstance(error, BrokenPromise):
                return report(True, f"{options.mutant} is found: {error}")
            print(hosts.logs())
            return report(False, f"seed {seed}: {error}", hosts.ferry(run.asked, "cluster", "status", check=False).splitlines())
        if options.mutant:
            return report(False, f"{options.mutant} is found")
        errors = hosts.trace_errors()
        return report(not errors, f"seed {seed}: no machine ran twice", errors)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--runs", type=int, default=1, help="Number of clusters, each with the next seed")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--mutant", help="Plant this defect, and pass only if it causes a broken promise")
    options = parser.parse_args()
    end_properly()
    try:
        return 0 if all(run_seed(options.seed + i, options) for i in range(options.runs)) else 1
    except Skipped as skipped:
        print(skipped)
        return 0


if __name__ == "__main__":
    sys.exit(main())
