"""Compares ferry's own CPU scheduler with cgroups and with uncontrolled machines.

A share error is the difference between a machine's CPU time and its fair share, as a percentage of that share.

The overhead is the percentage of a saturated CPU's time during which no guest executes. The guests measure it themselves
(guest/tests/duty.c), so it includes exits, context switches and needless idling, but not the refilling of caches. Because
it compares two times, it doesn't depend on the CPU's fluctuating speed. It excludes what a running guest loses to
timer ticks in a typical millisecond, which varies between 1% and 3% on a virtual host. The subject "none" shows the rest of
the host's own cost."""

import contextlib
import functools
import json
import os
import pathlib
import re
import shutil
import signal
import statistics
import subprocess
import tempfile
import time

from harness import ANY_GUEST, FERRY, GUEST, LIMIT, QUICK, Case, Metric, Unavailable, sized
from link import run, wait_for

PERIOD = 0.1  # seconds covered by each figure of test=duty
STEP = 0.25  # seconds between samples of the machines' CPU time
SETTLE = sized(0.6, 0)  # ferry's scheduler uses short slices for half a second after a machine starts
START = sized(0.25, 0)  # seconds allowed for starting each machine
WEIGHTS = {"w1": 100, "w2": 200, "w4": 400}
SLICE_US = 3000
SPIN = "test=spin seconds=0"
BUSY, SLEEPER, LIGHT_SLEEPER = "", "sleep_us=10000 work_us=500", "sleep_us=10000 work_us=100"  # options for test=duty
BURSTY = "sleep_us=10000 work_us=4000"


class Host:
    """A runtime directory whose machines all share the same `cpus` CPUs."""

    def __init__(self, backend, cpus=1):
        allowed = sorted(os.sched_getaffinity(0))
        if len(allowed) < cpus:
            raise Unavailable(f"this case needs {cpus} CPUs")
        self.backend, self.cpus = backend, ",".join(map(str, allowed[-cpus:]))
        self.folder = tempfile.mkdtemp(prefix="ferry-bench-")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with contextlib.suppress(RuntimeError, subprocess.SubprocessError):
            self.ferry("kill", *self.pids())
        shutil.rmtree(self.folder, ignore_errors=True)

    def ferry(self, *words):
        return run(FERRY, *words, "--runtime-dir", self.folder)

    def pids(self):
        return {machine["name"]: machine["pid"] for machine in json.loads(self.ferry("ps", "--format", "json"))}

    def start(self, name, append, *settings):
        command = [FERRY, "run", "--name", name, "--detach", "--kernel", GUEST, "--memory", "32M", "--append", append,
                   "--runtime-dir", self.folder]
        if self.backend == "none":
            run("taskset", "-c", self.cpus, *command)
        else:
            run(*command, "--cpu-affinity", self.cpus, "--cpu-backend", self.backend, *settings)

    def start_together(self, machines, seconds):
        """Starts {name: (weight, workload)}, and returns at the start of the interval that all the guests measure."""
        start = time.time() + START * len(machines) + SETTLE
        for name, (weight, workload) in machines.items():
            self.start(name, f"test=duty from_ms={start * 1000:.0f} periods={seconds / PERIOD:.0f} {workload} exit=none",
                       "--cpu-weight", str(weight))
        time.sleep(max(0, start - time.time()))

    def report(self, name):
        """Waits for the figures that a guest prints after its interval."""
        console = pathlib.Path(self.folder, name, "console.log")
        line = wait_for(console, r"on_time=.*\n")[0][0]
        figures = {key: int(value) for key, value in re.findall(r"(\w+)=(\d+)", line)}
        if not figures["on_time"] and not QUICK:
            raise RuntimeError(f"'{name}' started too late for the measurement. Try again when the host is idle")
        return {**figures, "ran_us": [int(us) for us in re.findall(r"ran_us=(\d+)", console.read_text())]}


@functools.cache
def require_cgroups(backend):
    with Host(backend) as host:
        try:
            host.start("probe", "test=idle", "--cpu-weight", "100")
        except RuntimeError as error:
            raise Unavailable(str(error).partition(": ")[2]) from error


def follow(pids, seconds):
    """Samples the CPU time of {name: PID}, and returns a list of {"t": seconds, name: ns}."""
    points, start = [], time.monotonic()
    while len(points) < 2 or points[-1]["t"] < seconds:
        time.sleep(STEP if points else 0)
        # The clock ID is the one that clock_getcpuclockid(3) would return.
        points.append({"t": time.monotonic() - start, **{name: time.clock_gettime_ns(~pid << 3 | 2) for name, pid in pids.items()}})
    return points


def fair_shares(weights, total, most):
    """Divides `total` by weight, without letting any share exceed `most`."""
    shares, left = {}, dict(weights)
    while left:
        whole = [name for name in left if left[name] * total > most * sum(left.values())]
        if not whole:
            return shares | {name: total * weight / sum(left.values()) for name, weight in left.items()}
        for name in whole:
            shares[name] = most
            total -= most
            del left[name]
    return shares


def share_error(points, weights, cpus=1):
    """Returns the largest share error among the busy machines in `weights`, which divide whatever the sleepers leave.
    Each has a single vCPU, so it can't use more than one CPU."""
    used = {name: max(points[-1][name] - points[0][name], 1) for name in points[0] if name != "t"}
    shares = fair_shares(weights, sum(used[name] for name in weights), sum(used.values()) / cpus)
    return max(abs(used[name] / shares[name] - 1) * 100 for name in weights)


def wake_latency(host, machines):
    """Returns the percentiles of the sleeper that fared worst, or nothing if all machines are busy."""
    reports = [host.report(name) for name, (_, workload) in machines.items() if workload != BUSY]
    return {f"wake_{p}_us": max(report[f"late_{p}_us"] for report in reports) for p in ("p50", "p99") if reports}


# ---- measurements ----


def measure_shares(backend, machines, cpus, seconds):
    seconds = sized(seconds, STEP)
    with Host(backend, cpus) as host:
        host.start_together(machines, seconds + 2 * STEP)  # the guests must stay busy until the last sample
        points = follow(host.pids(), seconds)
        weights = {name: weight for name, (weight, workload) in machines.items() if workload == BUSY}
        return {"share_error": share_error(points, weights, cpus), **wake_latency(host, machines), "series": points}


def measure_overhead(backend, workloads):
    seconds, machines = sized(1.5, STEP), {f"m{number}": (100, workload) for number, workload in enumerate(workloads)}
    with Host(backend) as host:
        host.start_together(machines, seconds)
        time.sleep(seconds)  # polling for the reports would add to the overhead
        periods = [100 - sum(ran_us) / PERIOD / 1e4 for ran_us in zip(*(host.report(name)["ran_us"] for name in machines))]
        ticks = host.report("m0")["ticks_ns_per_ms"] / 1e4
        # The median ignores the occasional period in which another program, or the host's own hypervisor, took the CPU.
        return {"overhead": statistics.median(periods) - ticks, "ticks": ticks, "periods": periods, **wake_latency(host, machines)}


def measure_changes(backend):
    """Returns the worst share error of the phases between the changes."""
    errors, series, start = [], [], time.monotonic()
    with Host(backend) as host:
        def add(*names):
            for name in names:
                host.start(name, SPIN, "--cpu-weight", str(WEIGHTS[name]))
            return host.pids()

        def phase(*names):
            time.sleep(SETTLE / 2)
            offset = time.monotonic() - start
            points = follow({name: pids[name] for name in names}, sized(3, 0))
            errors.append(share_error(points, {name: WEIGHTS[name] for name in names}))
            series.extend({**point, "t": point["t"] + offset} for point in points)

        pids = add("w1", "w2")
        phase("w1", "w2")
        pids = add("w4")
        phase(*WEIGHTS)
        host.ferry("pause", "w4")
        phase("w1", "w2")
        host.ferry("resume", "w4")
        os.kill(pids["w2"], signal.SIGSTOP)
        phase("w1", "w4")
        os.kill(pids["w2"], signal.SIGCONT)
        os.kill(pids["w1"], signal.SIGKILL)
        phase("w2", "w4")
        return {"share_error": max(errors), "errors": errors, "series": series}


def measure_caps(backend):
    if backend == "none":
        raise Unavailable("uncontrolled machines can't be capped")
    found, series = {}, []
    for percent, cpus in ((25, 1), (50, 1), (150, 2)):
        with Host(backend, cpus) as host:
            name = f"cap{percent}"
            host.start(name, SPIN, "--cpu-cap", f"{percent}%", "--cpus", str(cpus))
            time.sleep(SETTLE)
            points = follow(host.pids(), sized(2, 0))
            used = (points[-1][name] - points[0][name]) / 1e7 / points[-1]["t"]
            found |= {f"used_{percent}": used, f"error_{percent}": abs(used / percent - 1) * 100}
            series += points
    return {**found, "series": series}


# ---- cases ----


def remove_cgroup(group):
    """Waits for the machines' helpers and exiting threads to leave the group."""
    (group.parent / "cgroup.procs").write_text(str(os.getpid()))
    deadline = time.monotonic() + LIMIT
    while group.exists():
        try:
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)


def enter_cgroup(controller, undo):
    """Moves this process to a new cgroup (v1), which `undo` removes along with the machines' groups. Returns None if it can't."""
    current = re.search(rf"[:,]{controller}(?:,[^:]*)?:/(.*)", pathlib.Path("/proc/self/cgroup").read_text())
    if not current or not os.access(parent := pathlib.Path("/sys/fs/cgroup", controller, current[1]), os.W_OK):
        return None
    group = pathlib.Path(tempfile.mkdtemp(prefix="bench-", dir=parent))
    undo.callback(remove_cgroup, group)
    if controller == "cpuset":
        for name in ("cpuset.cpus", "cpuset.mems"):
            (group / name).write_text((parent / name).read_text())
    (group / "cgroup.procs").write_text(str(os.getpid()))
    return group


def take_priority(undo):
    """Gives the benchmark priority over the host's other work, except in a quick run. This requires cgroup v1."""
    enter_cgroup("cpuset", undo)
    if group := enter_cgroup("cpu", undo):
        (group / "cpu.shares").write_text(sized("262144", "1024"))


def case(name, title, metrics, measurement, *arguments, rounds=5):
    def measure(backend):
        if backend.startswith("cgroup"):
            require_cgroups(backend)
        return measurement(backend, *arguments)

    backends, undo = {"ferry": "own", "cgroup1": "cgroup1", "cgroup2": "cgroup2", "none": "none"}, contextlib.ExitStack()
    return Case(name, title, metrics, {subject: functools.partial(measure, backend) for subject, backend in backends.items()},
                guest=ANY_GUEST, rounds=rounds, begin=lambda: take_priority(undo), end=undo.close)


def crowd(count):
    kinds = [*((weight, BUSY) for weight in WEIGHTS.values()), (400, LIGHT_SLEEPER)]
    return {f"m{number}": kinds[number % len(kinds)] for number in range(sized(count, len(kinds)))}


FOUR = {**{name: (weight, BUSY) for name, weight in WEIGHTS.items()}, "sleeper": (100, SLEEPER)}
ERROR = [Metric("share_error", "%", goal=1)]
WAKES = [Metric("wake_p50_us", "µs"), Metric("wake_p99_us", "µs", goal=2 * SLICE_US)]
OVERHEAD = [Metric("overhead", "%")]

CASES = [
    case("sched-shares", "Three busy machines weighted 1:2:4 and a mostly idle one, on one CPU", ERROR + WAKES,
         measure_shares, FOUR, 1, 4),
    case("sched-shares-2", "Three busy machines weighted 1:2:4 and a mostly idle one, on two CPUs", ERROR + WAKES,
         measure_shares, FOUR, 2, 4),
    case("sched-machines-8", "Six busy machines weighted 1:2:4 and two mostly idle ones, on two CPUs", ERROR + WAKES,
         measure_shares, crowd(8), 2, 4),
    case("sched-machines-32", "24 busy machines weighted 1:2:4 and eight mostly idle ones, on two CPUs", ERROR + WAKES,
         measure_shares, crowd(32), 2, 12),
    case("sched-cost", "Time spent outside the guests when two busy machines share a CPU", OVERHEAD,
         measure_overhead, [BUSY] * 2, rounds=9),
    case("sched-cost-sleepers", "Time spent outside the guests when two busy machines share a CPU with two that work in 0.5 ms bursts",
         OVERHEAD + WAKES, measure_overhead, [BUSY, SLEEPER] * 2, rounds=9),
    case("sched-cost-bursts", "Time spent outside the guests when two busy machines share a CPU with two that work in 4 ms bursts",
         OVERHEAD + WAKES, measure_overhead, [BUSY, BURSTY] * 2, rounds=9),
    case("sched-changes", "Shares weighted 1:2:4 on one CPU while machines are started, paused, frozen and killed", ERROR,
         measure_changes),
    case("sched-caps", "CPU usage of a machine capped at 25%, 50% and 150%",
         [Metric(f"error_{c}", "%", goal=1) for c in (25, 50, 150)] + [Metric(f"used_{c}", "%") for c in (25, 50, 150)],
         measure_caps),
]
