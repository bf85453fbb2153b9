"""Live migration of RAM between two network namespaces, compared with QEMU and with bare TCP."""

import contextlib
import dataclasses
import os
import pathlib
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import peers
from harness import ANY_GUEST, Case, Metric, host_cpu_seconds, sized, stand_in
from host_memory import GUEST_CODE, GuestData, bytes_of, huge_mapping, want_memory, warm_memory
from link import ADDRESSES, FILL_LIMIT, Hosts, wait_for
from qemu_monitor import Qemu

GIGABIT = 1_000_000_000
PORT = 49200
RANDOM = os.urandom(1 << 20)
# Program code and text, which zstd compresses to about half.
COMPRESSIBLE = (pathlib.Path("/bin/bash").read_bytes() * 2)[:1 << 20]
WRITER_REPORT = r"dirty ms=(\d+) pages=(\d+) "  # printed every second


@dataclasses.dataclass
class Scenario:
    """A guest that holds `mib` MiB of data, and the link that it migrates over."""

    mib: int
    block: bytes = RANDOM
    rate: int = 0  # bit/s, or 0 for no limit
    tls: bool = False
    downtime_ms: int = 300
    writes: int = 0  # MB/s at which the guest dirties its data

    def __post_init__(self):
        self.length = sized(self.mib, 16) << 20
        # With spare room, because the RAM must be the hypervisor's largest mapping.
        self.memory = f"{max((self.length + 2 * GUEST_CODE) >> 20, 256)}M"
        if self.writes:  # this guest generates its own data
            self.append, self.ready = f"test=dirty fill=random size={self.length} rate={self.writes} seconds=0", WRITER_REPORT
        else:
            self.append, self.ready = "test=idle", "idle cpus"
        self.data = GuestData(self.block, 0 if self.writes else self.length)

    def hosts(self):
        want_memory(self.memory, 2)
        return Hosts(self.rate)

    def prepare(self, console, pid):
        wait_for(console, self.ready, FILL_LIMIT)
        self.data.write(pid)

    def measure(self, transfer, consoles=None):
        """Calls `transfer`, which returns total_ms and other metrics, and adds the metrics that all subjects share."""
        with warm_memory(self.length):
            before = self.writes and wait_for(consoles[0], WRITER_REPORT)[-1]
            cpu_before = host_cpu_seconds()
            result = transfer()
            result["cpu_ms_per_gib"] = (host_cpu_seconds() - cpu_before) * 1e3 * (1 << 30) / self.length
        result["mb_per_s"] = self.length / result["total_ms"] / 1000
        if self.writes and not stand_in.host():  # the speeds of two different emulators can't be compared
            after = wait_for(consoles[1], WRITER_REPORT)[0]
            ms, pages = (int(after[group]) - int(before[group]) for group in (1, 2))
            working_ms = pages * 4.096 / self.writes
            result.update(guest_speed=100 * working_ms / ms, lost_work_ms=ms - working_ms)
        return result


def ferry(scenario, *options):
    with scenario.hosts() as hosts:
        hosts.start_machine(scenario.append, scenario.memory)
        migrate = hosts.receive(1, tls=scenario.tls)
        scenario.prepare(hosts.console(0), hosts.machine_pid(0))

        def transfer():
            status = migrate("--downtime", f"{scenario.downtime_ms}ms", *options)
            return {"total_ms": status["elapsed_ms"], "downtime_ms": status["downtime_us"] / 1000}

        result = scenario.measure(transfer, [hosts.console(0), hosts.console(1)])
        scenario.data.check(hosts.machine_pid(1))
        return result


def qemu(scenario, channels=0, xbzrle=False, **tuning):
    """`channels` enables multifd. `tuning` holds further migration parameters, with underscores instead of dashes."""
    capabilities = [name for name, is_on in (("multifd", channels), ("xbzrle", xbzrle), ("auto-converge", scenario.writes)) if is_on]
    parameters = {"downtime-limit": scenario.downtime_ms, "multifd-channels": channels or 1,
                  **{name.replace("_", "-"): value for name, value in tuning.items()}}
    command = peers.qemu(peers.MICROVM, scenario.append, scenario.memory)
    with scenario.hosts() as hosts:
        source, destination = (Qemu(hosts, index, command, scenario.tls, capabilities, parameters) for index in (0, 1))
        scenario.prepare(source.console, source.pid)
        result = scenario.measure(lambda: source.migrate(destination), [source.console, destination.console])
        scenario.data.check(destination.pid)
        return result


def bare_tcp(scenario, connections=4):
    """Copies the same data into newly allocated huge pages, without a machine, a protocol or encryption."""
    with scenario.hosts() as hosts, contextlib.ExitStack() as stack:
        source, destination = (stack.enter_context(huge_mapping(scenario.length)) for _ in range(2))
        while source.tell() < scenario.length:
            source.write(scenario.block)
        listener = stack.enter_context(hosts.networks[1].listen(ADDRESSES[1], PORT))
        share, jobs = scenario.length // connections, []
        for start in range(0, scenario.length, share):
            sender = stack.enter_context(hosts.networks[0].connect(ADDRESSES[1], PORT))
            receiver = stack.enter_context(listener.accept()[0])
            sender.setblocking(True)
            sent, received = (stack.enter_context(memoryview(memory)[start:start + share]) for memory in (source, destination))
            jobs += [partial(sender.sendall, sent), partial(receiver.recv_into, received, share, socket.MSG_WAITALL)]

        def transfer():
            started = time.monotonic()
            with ThreadPoolExecutor(len(jobs)) as threads:
                list(threads.map(lambda job: job(), jobs))
            return {"total_ms": (time.monotonic() - started) * 1e3}

        return scenario.measure(transfer)


# ---- the cases ----

TIMES = [Metric("total_ms", "ms"), Metric("downtime_ms", "ms")]


def multifd(*counts, **tuning):
    return {" ".join(["qemu multifd", str(count), *tuning.values()]): partial(qemu, channels=count, **tuning) for count in counts}


def fixed_streams(*counts):
    return {f"ferry --streams {count}": lambda scenario, count=count: ferry(scenario, "--streams", str(count)) for count in counts}


def case(name, title, scenario, metrics, others, rounds=7):
    return Case(name, title, metrics, {subject: partial(measure, scenario) for subject, measure in {"ferry": ferry, **others}.items()},
                guest=ANY_GUEST, rounds=rounds)


def throughput(goal):
    return [Metric("mb_per_s", "MB/s", goal=goal, at_least=True), Metric("cpu_ms_per_gib", "ms per GiB"), *TIMES]


def busy_guest(percent):
    return case(f"migrate-writer-{percent}", f"Migrating over 1 Gbit/s while the guest dirties 128 MiB at {percent}% of the link speed",
                Scenario(128, rate=GIGABIT, writes=125 * percent // 100),
                [TIMES[0], Metric("downtime_ms", "ms", goal=300), Metric("guest_speed", "%"),
                 Metric("lost_work_ms", "ms", goal=(0.6, "qemu*"))],
                {"qemu throttling early": partial(qemu, cpu_throttle_initial=80, cpu_throttle_increment=19),
                 "qemu xbzrle": partial(qemu, xbzrle=True, xbzrle_cache_size=256 << 20)}, rounds=5)


def downtime():
    return Case("migrate-downtime", "Migrating idle guests of several sizes, with a 10 ms downtime limit",
                [Metric("downtime_ms", "ms", goal=10), TIMES[0]],
                {f"{subject.__name__}, {size}": partial(subject, Scenario(bytes_of(size) >> 20, downtime_ms=10))
                 for size in ("256M", "1G", "4G") for subject in (ferry, qemu)}, guest=ANY_GUEST, rounds=5)


NEAR_TCP, NEAR_FIXED = throughput((0.9, "bare TCP")), throughput((0.95, "ferry --streams *"))
CASES = [
    case("migrate-unshaped", "Migrating 2 GiB of random data over an unlimited link, without TLS", Scenario(2048), NEAR_TCP,
         {**multifd(2, 4), "bare TCP": bare_tcp}),
    case("migrate-small", "Migrating 400 MiB of random data over an unlimited link, without TLS", Scenario(400), NEAR_TCP,
         {**multifd(2, 4), "bare TCP": bare_tcp}, rounds=9),
    case("migrate-tls", "Migrating 2 GiB of random data over an unlimited link, with TLS", Scenario(2048, tls=True), NEAR_FIXED,
         {**fixed_streams(1, 2, 4), **multifd(2, 4)}),
    case("migrate-tls-compressible", "Migrating 2 GiB of compressible data over an unlimited link, with TLS",
         Scenario(2048, COMPRESSIBLE, tls=True), NEAR_FIXED, {**fixed_streams(1, 2, 4), **multifd(2, 4)}),
    case("migrate-1gbit", "Migrating 256 MiB of random data over 1 Gbit/s, with TLS", Scenario(256, rate=GIGABIT, tls=True),
         NEAR_FIXED, {**fixed_streams(1, 2, 4), **multifd(2), "bare TCP": bare_tcp}, rounds=5),
    case("migrate-1gbit-compressible", "Migrating 400 MiB of compressible data over 1 Gbit/s, with TLS",
         Scenario(400, COMPRESSIBLE, rate=GIGABIT, tls=True), NEAR_FIXED,
         {**fixed_streams(1, 2, 4), **multifd(2), **multifd(2, 4, multifd_compression="zstd")}, rounds=5),
    downtime(),
    *map(busy_guest, (25, 50, 100, 200)),
]
