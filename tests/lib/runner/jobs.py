"""Which tests there are, and what each one needs. A line in the head of a test's file says that:

    # test[VARIANT]: TIER NEED... NAME=VALUE... -- ARGUMENT...

Only the tier is required. docs/internals/testing.md explains the words.
"""

import dataclasses
import functools
import json
import os
import pathlib
import re
import shlex
import subprocess

import stand_in

ROOT = pathlib.Path(__file__).resolve().parents[3]
TIMES = ROOT / "tests/times.tsv"
HEAD = re.compile(r"(?:#|//) test(?:\[([\w.-]+)\])?:(.*)")
HEAD_LINES = 60
BACKGROUND_PATIENCE = 5  # such a test gets little CPU time beside others, so its limit is longer by this factor

TIERS = {
    "quick": "part of `make test`",
    "check": "what `make check` adds to `make test`",
    "soak": "part of `make soak`",
}
NEEDS = {
    "kvm": "runs the test guest, with KVM or with the stand-in for it",
    "processor": "depends on the host's processor, so `make check` repeats it with the stand-in as each recorded host",
    "real-kvm": "runs the test guest with KVM, or else in the lab",
    "linux": "runs stock Linux with a KVM that can do that, or else in the lab",
    "slow-in-lab": "takes minutes in the lab, so it is part of `make soak` where it needs the lab",
    "in-lab": "always runs in the lab",
    "smp": "needs two CPUs in the lab",
    "lab": "starts the lab or QEMU itself",
    "namespaces": "makes namespaces, as root or in a user namespace",
    "network": "runs in an empty network namespace",
    "debian": "boots Debian in a container, whose packages are downloaded before the network namespace is entered",
    "sanitizers": "uses the programs with sanitizers",
    "leases": "waits for the end of a lease, so its deadlines are short",
    "cpu": "keeps a CPU busy",
    "background": "only computes, so it can use the CPU time that other tests leave",
    "alone": "needs all CPUs",
    "short": "is a test of `make soak` that CI may choose",
}
# Files that need no line of their own.
DEFAULT_HEADS = {
    "tests/unit/test_*.c": [(None, "quick")],
    "tests/fuzz/fuzz_*.c": [(None, "check sanitizers cpu -- 2"), ("long", "soak sanitizers cpu -- 90")],
}


class HeadError(Exception):
    """A file's line "# test:" is wrong or missing."""


@functools.cache
def kvm_is_full():
    """Some hosts that are guests themselves have a partial KVM. It emulates ring 0, and can't run stock kernels."""
    if not stand_in.kvm_is_usable() or not (ROOT / "build/ferry").exists():
        return False
    doctor = subprocess.run([ROOT / "build/ferry", "doctor", "--format", "json"], capture_output=True, check=False)
    return json.loads(doctor.stdout or "{}").get("ring0_native") is True


def kvm_runs_linux():
    return (ROOT / "build/linux/vmlinuz").exists() and kvm_is_full()


@functools.cache
def recorded_times():
    """{test's ID: (wall time, CPU time)}, in seconds."""
    rows = (line.split("\t") for line in TIMES.read_text().splitlines() if not line.startswith("#"))
    return {name: (float(wall), float(cpu)) for name, wall, cpu in rows}


@dataclasses.dataclass
class Job:
    """One command that prints TAP."""

    path: str  # of its file, relative to the checkout
    name: str
    tier: str
    needs: set
    limit: int = 600  # seconds
    boot: str = ""  # in the lab, tests with the same name here share one boot
    environment: dict = dataclasses.field(default_factory=dict)
    arguments: list = dataclasses.field(default_factory=list)

    @property
    def id(self):
        return f"{self.path}::{self.name}"

    @property
    def in_lab(self):
        return ("in-lab" in self.needs or ("real-kvm" in self.needs and not stand_in.kvm_is_usable())
                or ("linux" in self.needs and not kvm_runs_linux()))

    @property
    def where_guests_run(self):
        """Where this test's guests run, in words for the summary. None if it has no guests."""
        if self.in_lab or "lab" in self.needs:
            return "in the lab"
        if not self.needs & {"kvm", "real-kvm", "linux"}:
            return None
        if "kvm" in self.needs and (host := stand_in.host({**os.environ, **self.environment})):
            return f"on the stand-in as the host '{host}'"
        return "on this computer's full KVM" if kvm_is_full() else "on this computer's partial KVM"

    @property
    def shared_boot(self):
        return self.boot if self.in_lab else ""

    @property
    def deadline(self):
        """For how many seconds the computer may stall before the test's machines are stopped (tests/lib/hosts.sh)."""
        return 2 if "leases" in self.needs else 60

    @property
    def seconds(self):
        """The recorded wall time. A new test starts early, because it may be long."""
        return recorded_times().get(self.id, (60, 0))[0]

    @property
    def command(self):
        build = "build/asan" if "sanitizers" in self.needs else "build"
        variables = dict(self.environment)
        if "kvm" in self.needs and not self.in_lab and os.environ.get("STAND_IN"):
            variables.setdefault("STAND_IN", os.environ["STAND_IN"])
        if "kvm" not in self.needs and self.needs & {"linux", "real-kvm"} and os.environ.get("STAND_IN"):
            variables["STAND_IN"] = ""  # the script would use it if another of its variants needs "kvm"
        if not self.path.endswith(".c"):
            words = [self.path]
            if "sanitizers" in self.needs:
                # The search for leaks makes system calls that a machine's sandbox forbids.
                variables.update(FERRY_BUILD=str(ROOT / build), ASAN_OPTIONS="detect_leaks=0")
        else:
            words = ["tests/fuzz/run"] * self.path.startswith("tests/fuzz/") + [f"{build}/{self.path.removesuffix('.c')}"]
        return ["env", *(f"{name}={value}" for name, value in variables.items()), *words, *self.arguments]


def parse_head(path, variant, text):
    """The job that one line describes, or None for the tier "none"."""
    words = shlex.split(text)
    end = words.index("--") if "--" in words else len(words)
    tier, *rest = words[:end] or [""]
    if tier != "none" and tier not in TIERS:
        raise HeadError(f"{path}: '{tier}' is no tier. The tiers are: {', '.join(TIERS)}, none")
    job = Job(path, variant or pathlib.Path(path).stem, tier, set(), arguments=words[end + 1:])
    for word in rest:
        name, _, value = word.partition("=")
        if word in NEEDS:
            job.needs.add(word)
        elif name == "limit" and value.isdigit():
            job.limit = int(value)
        elif name == "boot" and value:
            job.boot = value
        elif name.isupper() and value:
            job.environment[name] = value
        else:
            raise HeadError(f"{path}: '{word}' is unknown. A test can need: {', '.join(NEEDS)}, limit=SECONDS, boot=NAME")
    if "background" in job.needs:
        job.limit *= BACKGROUND_PATIENCE
    if job.tier == "quick" and job.in_lab:
        job.tier = "check"
    if "slow-in-lab" in job.needs and job.in_lab:
        job.tier = "soak"
    return None if tier == "none" else job


@functools.cache
def jobs_of(path):
    """The jobs of a file, whose path is relative to the checkout."""
    file = ROOT / path
    if file.suffix not in (".sh", ".py", ".c") or path.startswith(("tests/lib/", "tests/performance/")):
        return []
    with open(file, encoding="utf-8") as lines:
        heads = [match.groups() for line, _ in zip(lines, range(HEAD_LINES)) if (match := HEAD.match(line))]
    heads = heads or next((lines for pattern, lines in DEFAULT_HEADS.items() if file.match(pattern)), [])
    if not heads and (file.suffix == ".sh" or file.name.startswith("test_")):
        raise HeadError(f"{path} has no line '# test: TIER'. If it is no test by itself, write '# test: none'")
    jobs = [job for head in heads if (job := parse_head(path, *head))]
    if file.match("tests/unit/test_*.c"):
        jobs += [dataclasses.replace(job, name="asan", tier="check", needs=job.needs | {"sanitizers"}) for job in jobs[:1]]
    jobs += [dataclasses.replace(job, name=f"as-{host}", tier="check", environment={**job.environment, "STAND_IN": host})
             for job in jobs if "processor" in job.needs for host in stand_in.recorded_hosts()]
    if len({job.name for job in jobs}) != len(jobs):
        raise HeadError(f"{path}: two lines '# test' have the same variant")
    return jobs


def job_of(node_id):
    """The job of pytest's ID. With --repeat, the ID ends with the run's number."""
    path, name = node_id.split("::")
    return next(job for job in jobs_of(path) if job.name == name.partition("#")[0])


def read_list(name):
    """The entries of a file in tests/, without comments and empty lines."""
    return [line for line in (ROOT / "tests" / name).read_text().splitlines() if line.strip() and not line.startswith("#")]
