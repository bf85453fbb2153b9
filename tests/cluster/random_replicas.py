#!/usr/bin/env python3
# test: check kvm namespaces leases -- --rounds 4
# test[new-base]: check kvm namespaces leases -- --seed 114 --rounds 1
# test[long]: soak kvm namespaces leases limit=4500 -- --seed 100 --seconds 3600
# test[no-log]: soak kvm namespaces leases limit=1200 -- --mutant REPLICA_WITHOUT_LOG --phase catching-up --rounds 25
# test[no-sync]: soak kvm namespaces leases limit=1200 -- --mutant REPLICA_WITHOUT_SYNC --phase steady --fault power --rounds 25
"""Breaks a replicated machine's hosts at random, and checks what its disks hold afterward.

A guest writes numbered, timestamped records across two disks, and checks them whenever it boots. Each round brings the replication
into one phase, injects faults on both sides, and then takes the machine's host away. The rules:

- At every boot, the disks hold a consistent prefix of the records.
- An automatic failover loses at most --max-loss, and a restart on the same host loses nothing.
- A current replica takes over automatically. One that's behind can be started manually, unless its first copy never finished.
- The old host's disks still have everything that its guest wrote.
- Once the faults are over, the machine runs and its replica becomes current again.
- No machine ever runs twice, according to the execution traces.

The seed determines each round's plan, but not how the processes interleave. With an even seed, one disk starts as an overlay.
Without root there are no loop devices, so pools don't fill up or lose unsynced data.
"""

import argparse
import collections
import contextlib
import itertools
import os
import random
import signal
import struct
import sys
import time

sys.dont_write_bytecode = True
sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "lib"))
from hosts import BUILD, LIMIT, HostError, Skipped, end_properly, report, send_signal
from model import Wrong
from replica_hosts import HAS_LOOP_DEVICES, WITNESS, Records, ReplicaHosts

NAME = "db"
MAX_LOSS_MS = 4500
LEASE = "--lease 3s --deadline 2500ms --stop 300ms --renew 300ms"
LINK_RATE = "32mbit"  # slow enough for faults to hit the middle of an update
BLOCK = 4096
DISK_SIZE = 3 << 20
ROUNDS_IN_RUN = 14
SLOW_SECONDS = 15
SILENT_SECONDS = 6
PHASES = ("first-copy", "steady", "catching-up", "comparing", "promotion", "return", "role-swap")
FAULTS = ("kill-machine", "kill-sender", "kill-receiver", "kill-listener", "kill-ferryd", "stop-worker", "power", "isolate", "cut-pair",
          "cut-data", "fill")


class BadData(Wrong):
    """The disks don't hold what they must."""


class Fault:
    def __init__(self, dice, kind):
        self.kind, self.delay = kind, dice.choice((0, 0.1, 0.5, 2)) * dice.random()
        self.free_bytes = dice.choice((0, 300 << 10, 1 << 20, 3 << 20))  # that "fill" leaves
        self.hits_holder = kind in ("kill-machine", "kill-sender") or (kind not in ("kill-receiver", "kill-listener") and dice.random() < 0.4)

    def __str__(self):
        return f"{self.kind} on the {'holder' if self.hits_holder else 'replica'} after {self.delay:.1f} s"


class Plan:
    def __init__(self, dice, phase, faults):
        self.phase = phase
        self.faults = [Fault(dice, next(faults)) for _ in range(dice.randint(1, 3))]
        self.hold = dice.choice((0.2, 1, 3, 6)) * dice.uniform(0.5, 1)
        self.recovery = dice.choice((None, None, 0.5, 3))  # how long the faults are over before the holder is lost
        self.recovery = self.recovery and self.recovery * dice.random()
        self.loss = dice.choice(("power", "power", "isolate"))
        self.is_manual = dice.random() < 0.8  # whether a person starts a replica that is behind

    def __str__(self):
        recovery = f", heal for {self.recovery:.1f} s" if self.recovery else ""
        return f"{self.phase}: {', '.join(map(str, self.faults))}, wait {self.hold:.1f} s{recovery}, lose the holder ({self.loss})"


def deal(choices, dice):
    """Yields every choice once before it repeats any, so that a short run covers most of them."""
    while True:
        yield from dice.sample(choices, len(choices))


def newest_record(path):
    data = path.read_bytes()
    return max(struct.unpack_from("Q", data, at)[0] for at in range(0, DISK_SIZE, BLOCK))


class Run:
    def __init__(self, hosts, counts, has_overlay):
        self.hosts, self.counts, self.stopped = hosts, counts, []
        self.was_started_by_hand = False  # applies to the next boot on the other host
        self.silent_since = None
        self.last_failover = None  # (the old host, the last record that it reported)
        for host in (1, 2):  # a kernel without tbf only makes the test less effective
            hosts.sh(f"hub tc qdisc add dev m{host} root tbf rate {LINK_RATE} burst 64k latency 100ms")
        disks = [f"ssd:{DISK_SIZE}"] * 2
        if has_overlay:
            (hosts.pool(1) / "base").write_bytes(bytes(DISK_SIZE))
            disks[1] = "ssd:overlay,base=ssd:base"
        uuid = hosts.create_writer(NAME, "pause_us=3000", disks, "--replica", "auto", "--max-loss", f"{MAX_LOSS_MS}ms")
        self.records = Records(hosts, uuid)

    # ---- observing ----

    def show(self):
        return self.hosts.call(WITNESS, "vm.show", name=NAME)

    def wait(self, what, condition, pause=0.1):
        began, reason, is_reported = time.monotonic(), "", False
        while time.monotonic() < began + LIMIT:
            self.check_boots()
            try:
                if result := condition():
                    return result
            except HostError as error:  # the store may have no leader
                reason = f" ({error})"
            if time.monotonic() > began + SLOW_SECONDS and not is_reported:
                is_reported = True
                print(f"# still waiting until {what}{reason}", flush=True)
            time.sleep(pause)
        raise Wrong(f"timed out waiting until {what}{reason}")

    def check_boots(self):
        while self.records.boots:
            host, previous, is_consistent, lost = self.records.boots.pop(0)
            loss_ms = lost[-1][1] - lost[0][1] if lost else 0
            if not is_consistent:
                raise BadData(f"the disks on h{host} don't hold a prefix of the records")
            if host == previous and lost:
                raise BadData(f"a restart on h{host} lost the flushed records {lost[0][0]} to {lost[-1][0]}")
            if host == previous:
                continue
            if not self.was_started_by_hand and loss_ms > MAX_LOSS_MS:
                raise BadData(f"an automatic failover to h{host} lost {loss_ms} ms of writes")
            if not self.was_started_by_hand:
                self.counts["ms lost at most"] = max(self.counts["ms lost at most"], loss_ms)
            self.was_started_by_hand = False
            self.last_failover = (previous, lost[-1][0]) if lost else None

    def holder(self):
        machine = self.wait("the cluster responds", self.show)
        replica = machine.get("replica", {}).get("host")
        return 3 - int(replica[1:]) if replica else self.records.writer

    def is_protected(self):
        return not self.hosts.why_not_settled([NAME]) and self.show()["replica"]["state"] == "current"

    def await_writes(self):
        seen = self.records.poll()
        self.wait("the guest writes", lambda: self.records.poll() != seen)
        self.check_boots()

    def settle(self):
        self.heal()
        self.silent_since = None
        self.wait("all hosts are alive", lambda: self.hosts.alive() == 3)
        self.wait("the machine runs and its replica is current", self.is_protected)
        self.await_writes()
        for host in (1, 2):
            self.remove_lost_disks(host)

    def remove_lost_disks(self, host):
        pool = self.hosts.pool(host)
        disks = [path for path in pool.rglob("*.lost-*") if path.suffix.startswith(".lost-")]
        if self.last_failover and self.last_failover[0] == host:
            if max(map(newest_record, disks), default=0) < self.last_failover[1]:
                raise BadData(f"h{host} didn't keep record {self.last_failover[1]}, which the failover lost")
            self.last_failover = None
        for path in disks:
            self.wait(f"{path.name} is deleted", lambda path=path: not path.exists() or
                      self.hosts.ferry(WITNESS, "disk", "rm", "--host", f"h{host}", f"ssd:{path.relative_to(pool)}"))

    # ---- faults ----

    def inject(self, kind, host, free_bytes=0):
        hosts = self.hosts
        if host in hosts.off:
            return
        if kind == "kill-ferryd":
            hosts.sh(f"ferryd_kill {host}")
        elif kind.startswith("kill-"):
            for pid in hosts.machine_pids(host) if kind == "kill-machine" else hosts.job_pids(host, kind.removeprefix("kill-")):
                send_signal(pid, signal.SIGKILL)
        elif kind == "stop-worker":
            for pid in (*hosts.job_pids(host, "sender"), *hosts.job_pids(host, "receiver")):
                with contextlib.suppress(ProcessLookupError):
                    self.stopped.append(os.pidfd_open(pid))
                send_signal(pid, signal.SIGSTOP)
        elif kind == "power":
            hosts.power_off(host)
        elif kind == "isolate":
            hosts.sh(f"isolate {host}")
        elif kind == "cut-pair":
            hosts.sh("cut 1 2; cut 2 1")
        elif kind == "cut-data":  # the store's ports stay open
            hosts.sh(f'ip netns exec "$net-{host}" nft add rule inet cut in ip saddr 10.77.0.{3 - host} '
                     "tcp dport != 7000-7001 tcp sport != 7000-7001 drop")
        elif kind == "fill" and hosts.pool_size:
            self.fill(host, free_bytes)

    def fill(self, host, free_bytes):
        with contextlib.suppress(OSError), open(self.hosts.pool(host) / "filler", "ab") as file:
            for size in (1 << 20, BLOCK):
                with contextlib.suppress(OSError):
                    while True:
                        os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
            file.truncate(max(0, os.fstat(file.fileno()).st_size - free_bytes))

    def heal(self, lost=None, how=None):
        """Ends all faults, except for the loss of one host."""
        hosts = self.hosts
        while self.stopped:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(self.stopped[-1], signal.SIGCONT)
            os.close(self.stopped.pop())
        if how == "isolate":  # the lost host's own rules stay, so that it hears nothing in between
            hosts.sh(f'for i in {3 - lost} {WITNESS}; do ip netns exec "$net-$i" nft flush table inet cut; cut $i {lost}; done')
        else:
            hosts.heal_links()
        for host in {1, 2} - {lost}:
            hosts.boot(host)
            hosts.ferryd_start(host)
            (hosts.pool(host) / "filler").unlink(missing_ok=True)

    # ---- phases ----

    def set_replica(self, value):
        self.wait(f"--replica {value} is accepted", lambda: [self.hosts.ferry(
            WITNESS, "set", NAME, "--replica", value, *["--max-loss", f"{MAX_LOSS_MS}ms"] * (value != "off"))])

    def await_copy(self):
        """Waits until whole disks are being read. A starved test may miss that, and only see the result."""
        self.wait("the replica is being copied", lambda: any("percent" in self.hosts.sender_report(host) for host in {1, 2} - self.hosts.off) or
                  self.is_protected(), pause=0.02)

    def enter(self, phase, holder):
        """Returns the host that counts as the holder in this phase."""
        if phase == "first-copy":
            self.set_replica("off")
            self.wait("the replica is deleted", lambda: not any(self.hosts.pool(3 - holder).glob(".replicas/*/")))
            self.set_replica("auto")
            self.await_copy()
        elif phase == "catching-up":
            self.inject("cut-data", 3 - holder)
            self.wait("the replica is behind", lambda: self.show()["replica"]["state"] == "behind")
            self.heal()
            self.inject("kill-sender", holder)  # instead of waiting for TCP to retransmit
        elif phase == "comparing":
            epoch = self.wait("the cluster responds", self.show)["epoch"]
            self.inject("kill-machine", holder)
            self.wait("the machine restarts", lambda: self.show()["epoch"] != epoch)
            self.await_copy()
        elif phase in ("promotion", "return"):
            self.inject("power", holder)
            self.wait("the replica's host is assigned",
                      lambda: self.show().get("host") == f"h{3 - holder}" or self.needs_person(holder), pause=0.01)
            if phase == "return":
                self.await_takeover(holder)
                self.heal()
                self.await_copy()
                return 3 - holder
        elif phase == "role-swap":
            with contextlib.suppress(HostError):
                self.hosts.call(WITNESS, "vm.migrate", name=NAME, to=f"h{3 - holder}")
        return holder

    # ---- the loss of the holder ----

    def needs_person(self, lost):
        states = {host["name"]: host["state"] for host in self.hosts.call(WITNESS, "cluster.hosts")["hosts"]}
        if states[f"h{lost}"] in ("alive", "dead"):
            self.silent_since = None
        elif time.monotonic() > (self.silent_since or float("inf")) + SILENT_SECONDS:
            # After a failure of both hosts, the failsafe mode may hold off fencing until a person steps in.
            self.hosts.power_off(lost)
            self.hosts.ferry(WITNESS, "cluster", "declare-dead", f"h{lost}", "--yes")
        else:
            self.silent_since = self.silent_since or time.monotonic()
        if (states[f"h{lost}"], states[f"h{3 - lost}"]) != ("dead", "alive"):
            return False
        replica = self.show()["replica"]
        return replica["state"] == "behind" and replica["host"] != f"h{lost}"

    def runs_on(self, host):
        machine = self.show()
        return machine["state"] == "running" and machine["host"] == f"h{host}"

    def await_takeover(self, lost):
        """Returns whether the machine runs on the other host, as opposed to waiting for a person."""
        def outcome():
            if self.runs_on(3 - lost):
                return "runs"
            return self.needs_person(lost) and "waits"
        if self.wait("the machine fails over, or its replica is known to be behind", outcome) == "waits":
            return False
        self.await_writes()
        return True

    def start_by_hand(self, lost, must_be_complete):
        def start():
            if self.runs_on(3 - lost):
                return "started"
            self.hosts.ferry(WITNESS, "vm", "declare-dead", NAME, "--yes", check=False)
            try:
                self.hosts.ferry(WITNESS, "start", NAME, "--from-replica", "--yes", "--no-wait")
            except HostError as error:
                if any(words in str(error) for words in ("is incomplete", "has no replica")):
                    return "incomplete"
                raise
            return "started"
        self.hosts.power_off(lost)
        self.records.poll()
        self.check_boots()
        self.was_started_by_hand = True
        if self.wait("--from-replica is accepted", start) == "incomplete":
            self.was_started_by_hand = False
            if must_be_complete:
                raise BadData("the replica was complete before this round, and no longer is")
            return "the replica was incomplete"
        self.wait("the replica runs", lambda: self.runs_on(3 - lost))
        self.await_writes()
        return "manual failover"

    def play(self, plan):
        first = self.holder()
        before = self.wait("the cluster responds", self.show)["replica"]["failover_ms"]
        holder = self.enter(plan.phase, first)
        for fault in plan.faults:
            time.sleep(fault.delay)
            self.inject(fault.kind, holder if fault.hits_holder else 3 - holder, fault.free_bytes)
        time.sleep(plan.hold)
        if plan.recovery:
            self.heal()
            time.sleep(plan.recovery)
        lost = self.records.writer
        self.inject(plan.loss, lost)
        self.heal(lost, plan.loss)
        if self.await_takeover(lost):
            has_failed_over = self.wait("the cluster responds", self.show)["replica"]["failover_ms"] != before
            outcome = "automatic failover" if has_failed_over else "migration"
        elif plan.is_manual:
            is_undisturbed = lost == first and self.wait("the cluster responds", self.show)["replica"]["failover_ms"] == before
            outcome = self.start_by_hand(lost, is_undisturbed and plan.phase in ("steady", "catching-up", "comparing"))
        else:
            outcome = "the holder returned"
        self.settle()
        self.counts[outcome] += 1
        return outcome


def plans_of(seed, options):
    dice = random.Random(seed)
    faults = deal(options.fault or FAULTS, dice)
    for phase in itertools.islice(deal(options.phase or PHASES, dice), options.rounds):
        yield Plan(dice, phase, faults)


def play_rounds(run, seed, options, end):
    run.settle()
    for plan in plans_of(seed, options):
        if time.monotonic() > end:
            break
        print(f"# {plan}", flush=True)
        began = time.monotonic()
        report(True, f"seed {seed}, {plan.phase}: {run.play(plan)} ({time.monotonic() - began:.0f} s)")
    # Faults usually leave the replica behind, so make sure that the run includes an automatic failover.
    plain = Plan(random.Random(seed), "steady", itertools.repeat(FAULTS[0]))
    plain.faults, plain.hold, plain.recovery = [], 0, None
    for _ in range(3):
        if not run.counts["automatic failover"]:
            run.play(plain)
    if not run.counts["automatic failover"]:
        raise Wrong("the machine never failed over automatically")


def run_seed(seed, options, end, counts):
    environment = {"FERRYD": f"{BUILD}/defects/ferryd", "FERRY_MUTANT": options.mutant} if options.mutant else {}
    with ReplicaHosts(LEASE, "64M" if HAS_LOOP_DEVICES else None, environment) as hosts:
        run = Run(hosts, counts, has_overlay=seed % 2 == 0)
        try:
            play_rounds(run, seed, options, end)
        except Wrong as wrong:
            if options.mutant and isinstance(wrong, BadData):
                return report(True, f"{options.mutant} is found: {wrong}")
            print(hosts.logs(60))
            details = [*hosts.ferry(WITNESS, "cluster", "status", check=False).splitlines(), *hosts.trace_errors(),
                       *(f"h{host}'s sender: {hosts.sender_report(host)}" for host in (1, 2))]
            return report(False, f"seed {seed}: {wrong}", ["an invariant is broken"] * isinstance(wrong, BadData) + details)
        finally:
            run.records.close()
        if options.mutant:
            return report(False, f"{options.mutant} is found")
        errors = hosts.trace_errors()
        return report(not errors, f"seed {seed}: no machine ran twice", ["an invariant is broken"] * bool(errors) + errors)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=ROUNDS_IN_RUN, help="Number of rounds for each seed")
    parser.add_argument("--seconds", type=int, help="Continue with new clusters and the next seeds for this long")
    parser.add_argument("--phase", action="append", choices=PHASES, help="Use only this phase (repeatable)")
    parser.add_argument("--fault", action="append", choices=FAULTS, help="Use only this fault (repeatable)")
    parser.add_argument("--mutant", help="Plant this defect, and pass only if it damages the disks")
    options = parser.parse_args()
    end_properly()
    end, counts = time.monotonic() + (options.seconds or float("inf")), collections.Counter()
    try:
        if options.mutant == "REPLICA_WITHOUT_SYNC" and not HAS_LOOP_DEVICES:
            raise Skipped("ok - a missing sync is found # SKIP no loop devices")
        for seed in itertools.count(options.seed):
            passed = run_seed(seed, options, end, counts)
            if not passed or not options.seconds or time.monotonic() > end:
                break
    except Skipped as skipped:
        print(skipped)
        return 0
    for what, count in sorted(counts.items()):
        print(f"# {what}: {count}")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
