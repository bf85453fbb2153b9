"""The building blocks of a benchmark: cases, metrics, and the processes that they measure.

Importing this module also makes programs/ferry-bench/measuring/ (statistics and plots) and tests/lib/ importable.
"""

import contextlib
import dataclasses
import os
import random
import re
import resource  # os.wait4 imports it lazily, and the lab only receives the modules that are already loaded
import select
import signal
import subprocess
import sys
import time
import traceback

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
sys.path += [os.path.join(ROOT, "programs/ferry-bench"), os.path.join(ROOT, "tests/lib")]

import stand_in

BUILD = os.environ.get("FERRY_BUILD", os.path.join(ROOT, "build"))
FERRY = os.path.join(BUILD, "ferry")
GUEST = os.path.join(BUILD, "guest/testguest-pvh.elf")
LIMIT = 60  # seconds without output after which a guest has failed
QUICK = bool(os.environ.get("BENCH_QUICK"))  # set by `run --quick`
CONTROL = "control"  # the name under which a case's first subject is measured a second time

# What a case needs to run its guests. If this host can't provide that, the case runs in the lab.
NO_GUEST = "none"
ANY_GUEST = "any"  # the guest's speed doesn't matter, so without KVM, ferry uses the stand-in and QEMU uses TCG
KVM = "kvm"
FULL_KVM = "full"  # a KVM that can run a stock kernel


def sized(full, quick):
    """Picks a size or duration. A quick run only checks that the case works, so it uses the small one."""
    return quick if QUICK else full


class Unavailable(Exception):
    """A case or subject can't run on this host. The message says why."""


@dataclasses.dataclass
class Metric:
    """`goal` is ferry's upper limit, or its lower limit with `at_least`. It's either a number or (factor, subject).
    The subject can be a pattern such as "qemu*", which selects the best of the matching subjects."""

    name: str
    unit: str
    goal: object = None
    at_least: bool = False


@dataclasses.dataclass
class Case:
    """One comparison. `subjects` maps each name to a function that measures once and returns {metric name: number}.

    Every subject is compared with the first one, except that "qemu, VARIANT" is compared with "ferry, VARIANT".
    `begin` and `end` run once, and `end` also runs if `begin` failed halfway. `lab_options` takes a scratch directory and
    returns additional options for scripts/lab."""

    name: str
    title: str
    metrics: list
    subjects: dict
    guest: str = KVM
    rounds: int = 9
    begin: object = None
    end: object = None
    lab_options: object = None

    def empty_result(self):
        return {"case": self.name, "title": self.title, "units": {metric.name: metric.unit for metric in self.metrics},
                "values": {name: [] for name in [*self.subjects, CONTROL]}, "skipped": {}, "failed": {}}

    def run(self, rounds=None):
        """Measures the subjects and the control in turns, after a warm-up round. A quick run has only the warm-up round."""
        subjects = {**self.subjects, CONTROL: next(iter(self.subjects.values()))}
        result = self.empty_result()

        def measure(name, keep):
            if name in result["skipped"] or name in result["failed"]:
                return
            with recording_errors(result, name):
                measured = subjects[name]()
                if keep:
                    result["values"][name].append(measured)

        with environment(stand_in.environment() if self.guest == ANY_GUEST else {}):
            try:
                with recording_errors(result, "setup"):
                    if self.begin:
                        self.begin()
                    for name in self.subjects:
                        measure(name, keep=QUICK)
                    for _ in range(sized(rounds or self.rounds, 0)):
                        # In a fixed order, ferry would always follow its own control and find the caches warm.
                        for name in random.sample(list(subjects), len(subjects)):
                            measure(name, keep=True)
            finally:
                with recording_errors(result, "cleanup"):
                    if self.end:
                        self.end()
        return result


@contextlib.contextmanager
def recording_errors(result, name):
    """Records an exception in the result, so that one broken subject doesn't discard hours of other measurements."""
    try:
        yield
    except Unavailable as error:
        result["skipped"][name] = str(error)
    except Exception as error:  # pylint: disable=broad-exception-caught
        traceback.print_exc()
        result["failed"][name] = str(error) or repr(error)


@contextlib.contextmanager
def environment(variables):
    """Sets environment variables, and restores the whole environment afterward."""
    saved = dict(os.environ)
    os.environ.update(variables)
    try:
        yield
    finally:
        os.environ.clear()
        os.environ.update(saved)


# ---- processes ----


MARK = "FERRY_DEBUG_BENCHMARK"  # marks the environment of every process that a run starts


def marked(mark):
    """Returns the running processes that have this mark in their environment."""
    wanted, found = f"{MARK}={mark}".encode(), []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            with open(f"/proc/{pid}/environ", "rb") as environ:
                if wanted in environ.read().split(b"\0"):
                    found.append(int(pid))
        except OSError:
            pass  # gone, or of another user
    return found


def kill_children_on_exit():
    """Forks a watchdog that kills everything this process started as soon as it exits, even through SIGKILL.
    Otherwise, a detached machine could keep loading the host forever."""
    mark = os.environ[MARK] = f"{os.getpid()}-{time.monotonic_ns()}"
    end, alive = os.pipe()  # `alive` is closed by exec, so this process alone has it
    if os.fork():
        os.close(end)
        return
    # Not marked itself: /proc shows the environment that a program was started with.
    os.setsid()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    os.close(alive)
    nowhere = os.open("/dev/null", os.O_RDWR)
    for standard in range(3):
        os.dup2(nowhere, standard)
    os.read(end, 1)
    deadline = time.monotonic() + LIMIT
    while (left := marked(mark)) and time.monotonic() < deadline:
        for pid in left:
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        time.sleep(0.1)  # those that were just being started are seen the next time
    os._exit(0)


class Guest:
    """A hypervisor with our test guest; its standard output is the guest's serial port."""

    def __init__(self, command):
        self.command, self.output, self.first_byte = command, b"", None
        out, theirs = os.pipe()
        errors, their_errors = os.pipe()
        os.set_blocking(errors, False)
        self.out, self.errors = out, errors
        self.start = time.monotonic_ns()
        # posix_spawn rather than fork: the time doesn't depend on how large this process is.
        self.pid = os.posix_spawn(command[0], command, os.environ, setsigdef=[signal.SIGPIPE], file_actions=[
            (os.POSIX_SPAWN_OPEN, 0, "/dev/null", os.O_RDONLY, 0),
            (os.POSIX_SPAWN_DUP2, theirs, 1), (os.POSIX_SPAWN_DUP2, their_errors, 2)])
        os.close(theirs)
        os.close(their_errors)
        self.exited, self.status, self.usage = None, None, None

    def read(self, limit=LIMIT):
        """Reads more output. Returns False once the output is closed."""
        if not select.select([self.out], [], [], limit)[0]:
            self.kill()
            raise RuntimeError(f"{' '.join(self.command)}: nothing for {limit} s after {self.output[-300:]!r}")
        more = os.read(self.out, 65536)
        if more and self.first_byte is None:
            self.first_byte = time.monotonic_ns()
        self.output += more
        return bool(more)

    def wait_for(self, pattern, limit=LIMIT):
        while not (found := re.search(pattern, self.output)):
            if not self.read(limit):
                self.wait()
                raise RuntimeError(f"{' '.join(self.command)}: ended without {pattern!r}: {self.last_output()}")
        return found

    def finish(self):
        """Waits until the guest exits, and fails unless its test passed."""
        while self.read():
            pass
        self.wait()
        if b"result=pass" not in self.output or os.waitstatus_to_exitcode(self.status) != 1:
            raise RuntimeError(f"{' '.join(self.command)}: failed: {self.last_output()}")

    def wait(self):
        if self.exited is None:
            _, self.status, self.usage = os.wait4(self.pid, 0)
            self.exited = time.monotonic_ns()
            try:
                self.complaint = os.read(self.errors, 65536)
            except BlockingIOError:
                self.complaint = b""
            os.close(self.out)
            os.close(self.errors)

    def kill(self):
        if self.exited is None:
            os.kill(self.pid, signal.SIGKILL)
            self.wait()

    def last_output(self):
        return (self.output[-1000:] + self.complaint[-1000:]).decode("utf-8", "replace").strip() or "nothing"


def host_cpu_seconds():
    """Returns the CPU time that the whole host has used, including interrupts, which no process is charged for."""
    with open("/proc/stat", encoding="ascii") as file:
        user, nice, system, _, _, irq, softirq = map(int, file.readline().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def descendants(pid):
    found = [pid]
    for parent in found:
        try:
            for thread in os.listdir(f"/proc/{parent}/task"):
                with open(f"/proc/{parent}/task/{thread}/children", encoding="utf-8") as children:
                    found += [int(child) for child in children.read().split()]
        except FileNotFoundError:
            pass
    return found


def memory_of(pid, ram_bytes):
    """Returns the memory use of a process and its children in KiB, and its largest parts. Writable mappings of at least
    `ram_bytes` count as guest RAM, which is reported separately."""
    total = {"pss": 0, "rss": 0, "private": 0, "ram": 0}
    parts = {}
    for process in descendants(pid):
        with open(f"/proc/{process}/smaps", encoding="utf-8", errors="replace") as smaps:
            text = smaps.read()
        for block in re.split(r"\n(?=[0-9a-f]+-[0-9a-f]+ )", text):
            head, *fields = block.splitlines()
            kib = {f.split(":")[0]: int(f.split()[1]) for f in fields if f.endswith(" kB")}
            words = head.split(None, 5)
            if kib["Size"] * 1024 >= ram_bytes and words[1].startswith("rw"):
                total["ram"] += kib["Rss"]
                total["ram_mapped"] = total.get("ram_mapped", 0) + kib["Size"]
                continue
            name = os.path.basename(words[5]) if len(words) > 5 else "anonymous"
            total["pss"] += kib["Pss"]
            total["rss"] += kib["Rss"]
            total["private"] += kib["Private_Clean"] + kib["Private_Dirty"]
            parts[name] = parts.get(name, 0) + kib["Pss"]
    if "ram_mapped" not in total:
        raise RuntimeError(f"no mapping of {ram_bytes} bytes in process {pid}: its RAM can't be distinguished from the rest")
    largest = dict(sorted(parts.items(), key=lambda item: -item[1])[:12])
    return total, largest


def output_of(*command):
    """Standard output of a command that helps to describe the run; empty when it fails or is missing."""
    try:
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.strip()
    except (OSError, subprocess.CalledProcessError):
        return ""
