"""How long a machine takes to start, and what the start costs."""

import collections
import os
import re
import shutil
import subprocess
import sys
import tempfile

import peers
from harness import ANY_GUEST, BUILD, FERRY, GUEST, LIMIT, ROOT, Case, Guest, Metric, Unavailable, sized


def measure(command):
    guest = Guest(command)
    guest.finish()
    return {"first_byte_ms": (guest.first_byte - guest.start) / 1e6, "exit_ms": (guest.exited - guest.start) / 1e6,
            "cpu_ms": (guest.usage.ru_utime + guest.usage.ru_stime) * 1e3, "page_faults": guest.usage.ru_minflt}


def count_calls(command):
    """Counts the system calls of all threads. This is a separate case because strace distorts the timing."""
    strace = shutil.which("strace")
    if not strace:
        raise Unavailable("strace is not installed")
    with tempfile.NamedTemporaryFile("r", prefix="ferry-bench-") as log:
        guest = Guest([strace, "-f", "-qq", "-o", log.name, *command])
        guest.finish()
        names = collections.Counter(re.findall(r"^\d+ +(\w+)\(", log.read(), re.M))
    return {"calls": sum(names.values()), "files_opened": names["openat"] + names["open"],
            "maps": names["mmap"] + names["mprotect"] + names["munmap"], "ioctls": names["ioctl"]}


HELLO = "test=hello"
COMMANDS = {"ferry": lambda: peers.ferry(HELLO), "microvm": lambda: peers.qemu(peers.MICROVM, HELLO)}


def subjects(measurement):
    return {name: lambda command=command: measurement(command()) for name, command in COMMANDS.items()}


def minimal_qemu():
    guest = Guest(peers.minimal_qemu(peers.MICROVM, HELLO))
    try:
        guest.wait_for(b"ferry-guest")
        return {"first_byte_ms": (guest.first_byte - guest.start) / 1e6}
    finally:
        guest.kill()


class SystemdHost:
    """Runs detached_starts.py on this host if it has systemd, and otherwise in a Debian container."""

    timer = None

    def begin(self):
        if os.path.isdir("/run/systemd/system"):
            command = [sys.executable, "tests/performance/detached_starts.py", FERRY, GUEST]
        elif os.geteuid() == 0:
            command = ["env", "-u", "LD_PRELOAD", "tests/performance/systemd_host", BUILD,
                       "python3 /srv/detached_starts.py /srv/ferry /srv/testguest-pvh.elf"]
        else:
            raise Unavailable("this host doesn't run systemd, and a container with systemd requires root")
        self.timer = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        if not self.timer.stdout.readline():
            if self.timer.wait():
                raise RuntimeError(f"{' '.join(command)} failed")
            raise Unavailable("machines can't have systemd scopes here (run as root, or enable lingering)")

    def measure(self, scope):
        print(scope, sized(9, 1), file=self.timer.stdin, flush=True)
        if not (result := self.timer.stdout.readline()):
            raise RuntimeError("a detached start failed")
        return {"start_ms": float(result)}

    def end(self):
        if self.timer:
            self.timer.communicate(timeout=LIMIT)


SYSTEMD = SystemdHost()
CASES = [
    Case("start", "Starting the test guest (1 vCPU, 128 MiB)",
         [Metric("first_byte_ms", "ms", goal=(0.5, "microvm*")), Metric("exit_ms", "ms", goal=(0.5, "microvm*")),
          Metric("cpu_ms", "ms"), Metric("page_faults", "")],
         {**subjects(measure), "microvm-only build": minimal_qemu}),
    Case("start-calls", "System calls from launch to exit",
         [Metric("calls", ""), Metric("files_opened", ""), Metric("maps", ""), Metric("ioctls", "")],
         subjects(count_calls), rounds=5),
    Case("start-systemd", "Starting a background machine with and without a systemd scope",
         [Metric("start_ms", "ms", goal=(1.25, "no scope"))],
         {"ferry": lambda: SYSTEMD.measure("on"), "no scope": lambda: SYSTEMD.measure("off")},
         guest=ANY_GUEST, begin=SYSTEMD.begin, end=SYSTEMD.end),
]
