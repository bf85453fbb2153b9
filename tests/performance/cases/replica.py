"""The cost of replicating a machine's disks, and what a failover loses, with the default --max-loss and lease.

Two hosts and a witness are namespaces on this host, and use TLS. Each host's pool is an ext4 file system on a loop device. The guest
writes 4 KiB records to scattered blocks of two disks (guest/tests/records.c). Below 16,000 writes per second, it never writes a block
twice between two updates."""

import contextlib
import os
import pathlib
import random
import signal
import subprocess
import time

from cluster import DEFAULT_LEASE, PATIENT_ELECTION, delete_all, until
from harness import ANY_GUEST, Case, Metric, Unavailable, sized
from hosts import Skipped, send_signal
from replica_hosts import HAS_LOOP_DEVICES, Records, ReplicaHosts

NAME = "db"
BLOCK = 4096
INTERVAL_SECONDS = 4  # between updates
UPDATES = sized(2, 1)  # in each measurement


class Cluster:
    """A cluster that is started for its first measurement and reused for the rest of the case."""

    def __init__(self):
        self.hosts = None

    def end(self):
        if self.hosts:
            self.hosts.close()
        self.hosts = None

    @contextlib.contextmanager
    def writer(self, parameters, disk_size, is_replicated=True):
        if not HAS_LOOP_DEVICES:
            raise Unavailable("loop devices need root")
        try:
            self.hosts = self.hosts or ReplicaHosts(DEFAULT_LEASE, "1G", election=PATIENT_ELECTION)
        except Skipped as why:
            raise Unavailable(str(why)) from why
        options = ["--replica", "auto"] * is_replicated
        records = Records(self.hosts, self.hosts.create_writer(NAME, parameters, [f"ssd:{disk_size}"] * 2, *options))
        try:
            until(records.poll, "the guest writes")
            until(lambda: not is_replicated or self.hosts.show(NAME)["replica"]["state"] == "current", "the replica is current")
            yield self.hosts, records
        finally:
            records.close()
            self.hosts.heal()
            until(lambda: self.hosts.alive() == 3, "all hosts are alive")
            delete_all(self.hosts)
            (self.hosts.pool(2) / "testguest.elf").unlink(missing_ok=True)  # so that the next machine starts on h1, too


def await_update(hosts):
    """Returns the sender's report right after its next update."""
    before = hosts.sender_report(1).get("confirmed_ns", 0)
    return until(lambda: (report := hosts.sender_report(1)).get("confirmed_ns", 0) > before and report, "an update is confirmed")


def crash(cluster):
    with cluster.writer("pause_us=1000", "64M") as (hosts, records):
        await_update(hosts)
        time.sleep(random.uniform(0, INTERVAL_SECONDS))
        hosts.power_off(1)
        until(lambda: records.boots[-1][0] == 2, "the guest boots from the replica")
        _, _, is_consistent, lost = records.boots[-1]
        if not is_consistent:
            raise RuntimeError("the replica is inconsistent")
        # The guest only reports a record every 0.1 s, so add that at both ends.
        return {"lost_s": (lost[-1][1] - lost[0][1] if lost else 0) / 1000 + 0.2}


def write(cluster, parameters, is_replicated):
    with cluster.writer(parameters, sized("128M", "16M"), is_replicated) as (hosts, records):
        # Both subjects start measuring at about the same age, since writing to a new block costs more than overwriting one.
        until(lambda: records.written[-1][1] > sized(1500 * INTERVAL_SECONDS, 0), "the guest has warmed up")
        first = await_update(hosts) if is_replicated else None
        records.poll()
        began = records.written[-1]
        if is_replicated:
            last = [await_update(hosts) for _ in range(UPDATES)][-1]
        else:
            time.sleep(UPDATES * INTERVAL_SECONDS)
        records.poll()
        count, milliseconds = (after - before for before, after in zip(began, records.written[-1]))
        result = {"writes_per_s": 1000 * count / milliseconds}
        if is_replicated:
            written = result["writes_per_s"] * BLOCK * (last["confirmed_ns"] - first["confirmed_ns"]) / 1e9
            result.update(sent_per_written=(last["sent_bytes"] - first["sent_bytes"]) / written, pause_ms=last["paused_ns"] / 1e6)
        return result


def written_kib(hosts):
    """Counts what has reached the block devices of both pools."""
    total = 0
    for host in (1, 2):
        subprocess.run(["sync", "-f", hosts.pool(host)], check=True)
        device = os.stat(hosts.pool(host)).st_dev
        total += int(pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text(encoding="ascii").split()[6]) / 2
    return total


def idle(cluster):
    with cluster.writer("count=10", "16M") as (hosts, records):
        until(lambda: records.poll() == 10, "the guest has finished writing")
        for _ in range(2):
            await_update(hosts)
        for pid in hosts.job_pids(1, "sender"):  # a new sender counts pauses from zero
            send_signal(pid, signal.SIGKILL)
        await_update(hosts)
        before = written_kib(hosts)
        last = [await_update(hosts) for _ in range(UPDATES)][-1]
        return {"pause_ms": last["paused_ns"] / 1e6, "written_kib": written_kib(hosts) - before}


def case(name, title, metrics, subjects):
    cluster = Cluster()
    subjects = {subject: lambda measure=measure: measure(cluster) for subject, measure in subjects.items()}
    return Case(name, title, metrics, subjects, guest=ANY_GUEST, rounds=5, end=cluster.end)


def write_case(name, title, parameters):
    metrics = [Metric("writes_per_s", "/s", goal=(0.9, "no replica"), at_least=True), Metric("sent_per_written", "", goal=1.5),
               Metric("pause_ms", "ms", goal=20)]
    return case(name, title, metrics, {"ferry": lambda cluster: write(cluster, parameters, True),
                                       "no replica": lambda cluster: write(cluster, parameters, False)})


CASES = [
    case("replica-crash", "Writes that a failover loses after a host crash", [Metric("lost_s", "s", goal=6)], {"ferry": crash}),
    write_case("replica-writes", "Scattered 4 KiB writes to a replicated machine, each followed by a flush", "pause_us=0"),
    write_case("replica-burst", "Scattered 4 KiB writes to a replicated machine, as fast as possible and without flushes", "pause_us=0 flush=0"),
    case("replica-idle", "Pauses and disk writes for a replicated guest that doesn't write",
         [Metric("pause_ms", "ms", goal=0), Metric("written_kib", "KiB", goal=0)], {"ferry": idle}),
]
