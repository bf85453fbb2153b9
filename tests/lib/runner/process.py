"""Runs a test's command, on this computer or in the lab, and reads the TAP that it prints."""

import contextlib
import ctypes
import dataclasses
import functools
import os
import pathlib
import re
import resource
import shlex
import signal
import subprocess
import tempfile
import threading
import time

from .jobs import ROOT

RESULT = re.compile(r"^\s*(not )?ok\b(?:\s+\d+)?(?:\s*-)?\s*(.*)$")
UNENDED = re.compile(r"^.*\S(?=not ok(?: \d+)? - )")  # output without a newline, which would hide the failure behind it
CHECK_NOISE = re.compile(r"^\S*\.c:\S+?:|: Passed$")  # what libcheck adds to a test's name
PLAN = re.compile(r"^1\.\.(\d+)")
SKIP = re.compile(r"\s*#\s*SKIP\b:?\s*(.*)$", re.IGNORECASE)
NOT_FOUND = re.compile(r"^\S+: (?:line )?\d+: \S+: (?:command )?not found$")
INVARIANT = "# an invariant is broken"
LAB_DIED = re.compile(r"\s*(?:#\s*)?lab: lab\d+ (?:died|did not)")
LAB_END = re.compile(r"^@end (\d+)\n", re.M)

# No test depends on other variables of its caller.
PASSED_ON = re.compile(r"HOME|USER|LOGNAME|XDG_CACHE_HOME|KEEP|VERBOSE|LAB_HOST_KERNEL|LAB_VERBOSE|KVM_UNIT_TESTS|"
                       r"FERRY_TEST_MANY_FAILED|(?i:\w+_proxy)")
BACKGROUND_NICENESS = 15
PR_SET_CHILD_SUBREAPER = 36
POLL_SECONDS = 0.2


@dataclasses.dataclass
class Outcome:
    """What one run of a test has shown."""

    output: str
    status: int
    stall: float = 0  # the longest time, in seconds, for which the runner itself waited for a CPU or for the disk

    def __post_init__(self):
        self.passed, self.failed, self.skipped = [], [], []
        planned = None
        lines = self.output.replace("\r", "").split("\n")
        for line in lines:
            if plan := PLAN.match(line):
                planned = (planned or 0) + int(plan[1])
            elif result := RESULT.match(UNENDED.sub("", line)):
                name = CHECK_NOISE.sub("", result[2])
                if result[1]:
                    self.failed.append(name)
                elif SKIP.search(name):
                    self.skipped.append(SKIP.sub(r": \1", name))
                else:
                    self.passed.append(name)
        self.invariant_is_broken = INVARIANT in lines
        # Checks that failed before the lab died count. Those after it are consequences.
        death = next((number for number, line in enumerate(lines) if LAB_DIED.match(line)), None)
        self.only_lab_failed = death is not None and not any("not ok" in line for line in lines[:death])
        count = len(self.passed) + len(self.failed) + len(self.skipped)
        self.failed += [line for line in lines if NOT_FOUND.match(line)][:1]
        if self.failed:
            return
        if self.status != 0:
            self.failed.append(f"it ended with status {self.status}")
        elif self.invariant_is_broken:
            self.failed.append("an invariant is broken")
        elif planned not in (None, count):
            self.failed.append(f"it planned {planned} checks, and reported {count}")
        elif not count:
            self.failed.append("it reported no check")

    def excuse(self, job):
        """The measured reason why this failure says nothing about ferry, or None."""
        if not self.failed or self.invariant_is_broken:
            return None
        if self.only_lab_failed:
            return "the lab died"
        # Only the scripts of clusters have deadlines, and only they mark their invariants.
        if self.stall > job.deadline and pathlib.PurePath(job.path).match("cluster/*.sh"):
            return f"the computer stalled for {self.stall:.1f} s"
        return None


def descendants(pid):
    found = []
    with contextlib.suppress(OSError):  # it has stopped
        for task in pathlib.Path(f"/proc/{pid}/task").iterdir():
            found += map(int, (task / "children").read_text().split())
    return found + [each for child in found for each in descendants(child)]


def cpu_seconds():
    """Of all processes that this one has started, whether they have ended or not."""
    exited = resource.getrusage(resource.RUSAGE_CHILDREN)
    ticks = 0
    for pid in descendants(os.getpid()):
        with contextlib.suppress(OSError):
            ticks += sum(map(int, pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return exited.ru_utime + exited.ru_stime + ticks / os.sysconf("SC_CLK_TCK")


def environment():
    variables = {name: value for name, value in os.environ.items() if PASSED_ON.fullmatch(name)}
    # With a folder that the user can't search, a shell reports "Permission denied" for a command that is missing.
    path = ["/usr/sbin", "/usr/bin", "/sbin", "/bin", *(folder for folder in os.get_exec_path() if os.access(folder, os.X_OK))]
    # libcheck's time limits are meant for a test that has a CPU to itself.
    return dict(variables, PATH=":".join(path), LANG="C.UTF-8", CK_TIMEOUT_MULTIPLIER="5", FERRY_LOGOUT_CHECK="off")


@functools.cache
def isolation():
    """The beginning of a command that hides root's own data of ferry. Other users have theirs in XDG_DATA_HOME, which
    tests/lib/test.sh sets."""
    script = 'mkdir -p /var/lib/ferry && mount -t tmpfs -o mode=755 tmpfs /var/lib/ferry && exec "$@"'
    words = ["unshare", "--mount", "sh", "-c", script, "sh"]
    works = os.getuid() == 0 and subprocess.run([*words, "true"], capture_output=True, check=False).returncode == 0
    return words if works else []


class Process:
    """A command with all that it starts. Orphans become children of the runner, so close() finds daemons, too.
    Only one may be open at a time."""

    def __init__(self, command, niceness=0):
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        self.file = tempfile.TemporaryFile("a+b")
        # If the runner is killed, a script gets SIGTERM and cleans up.
        command = ["env", "--default-signal", "setpriv", "--pdeathsig", "TERM", "nice", f"-n{niceness}", *isolation(), *command]
        self.child = subprocess.Popen(command, cwd=ROOT, env=environment(), stdin=subprocess.DEVNULL, stdout=self.file,
                                      stderr=subprocess.STDOUT, start_new_session=True, umask=0o022)
        if niceness:
            # Many kernels share the CPUs between sessions first, and a session has a niceness of its own.
            with contextlib.suppress(OSError):
                pathlib.Path(f"/proc/{self.child.pid}/autogroup").write_text(str(niceness), encoding="ascii")
        self.exited = threading.Event()
        self.reaper = threading.Thread(target=self.reap, daemon=True)
        self.reaper.start()

    def reap(self):
        with contextlib.suppress(ChildProcessError):  # none is left
            while True:
                pid, status = os.wait()
                if pid == self.child.pid:
                    self.child.returncode = os.waitstatus_to_exitcode(status)
                    self.exited.set()

    def output(self):
        descriptor = self.file.fileno()
        return os.pread(descriptor, os.fstat(descriptor).st_size, 0).decode(errors="replace")

    def wait(self, until=lambda: False, meanwhile=None, since=None):
        """Waits for the command's end, or until the first function returns true. Returns the longest stall, in which
        the time of a call of the second function counts. `since` is a time of CLOCK_BOOTTIME from which stalls count."""
        stall, exited, now = 0, False, since or time.clock_gettime(time.CLOCK_BOOTTIME)
        while not exited and not until():
            exited = self.exited.wait(POLL_SECONDS)
            if meanwhile:
                meanwhile()
            before, now = now, time.clock_gettime(time.CLOCK_BOOTTIME)
            stall = max(stall, now - before - POLL_SECONDS)
        return stall

    def close(self):
        if not self.exited.is_set():
            # A script then removes its mounts and namespaces. The script may be a child of the test, and end later.
            with contextlib.suppress(ProcessLookupError):  # the whole group has exited
                os.killpg(self.child.pid, signal.SIGTERM)
                for _ in range(100):
                    time.sleep(0.1)
                    os.killpg(self.child.pid, 0)
        for _ in range(100):  # a process may wait for a disk that never answers
            for pid in descendants(os.getpid()):
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, signal.SIGKILL)
            self.reaper.join(0.1)
            if not self.reaper.is_alive():
                break


class OnHost(Process):
    """One test on this computer."""

    def __init__(self, job):
        self.begun = time.clock_gettime(time.CLOCK_BOOTTIME)
        super().__init__(job.command, BACKGROUND_NICENESS if "background" in job.needs else 0)
        self.has_leases = "leases" in job.needs

    def next_outcome(self):
        with tempfile.TemporaryFile(buffering=0) as probe:
            # A disk that doesn't answer stops all members of a store, because they share it.
            def sync_probe():
                with contextlib.suppress(OSError):  # the disk is full
                    probe.write(b".")
                    os.fsync(probe.fileno())

            stall = self.wait(meanwhile=sync_probe if self.has_leases else None, since=self.begun)
        return Outcome(self.output(), self.child.returncode, stall)

    def current_output(self):
        return self.output()


class InLab(Process):
    """One boot of the lab, which runs several tests, one after the other."""

    def __init__(self, jobs):
        script = "".join(f"{shlex.join(job.command)} 2>&1; printf '\\n@end %d\\n' $?\n" for job in jobs)
        cpus = 2 if any("smp" in job.needs for job in jobs) else 1
        super().__init__(["scripts/lab", "--cpus", str(cpus), "--", "sh", "-c", script])
        self.start = 0  # of the current test's output

    def next_outcome(self):
        self.wait(lambda: LAB_END.search(self.current_output()))
        output = self.current_output()
        if not (end := LAB_END.search(output)):
            return Outcome(output, self.child.returncode or 1)
        self.start += end.end()
        return Outcome(output[:end.start()], int(end[1]))

    def current_output(self):
        return self.output()[self.start:]
