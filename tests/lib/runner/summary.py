"""Prints a line for each test that ends, and the summary. A test has many checks; the last line counts those."""

import collections
import contextlib
import os
import time

import pytest

from .jobs import ROOT, TIMES, HeadError, job_of, jobs_of, recorded_times

COMMANDS = {"quick": "make test", "check": "make check", "soak": "make soak"}
MANY_FAILURES = 4


def all_jobs():
    found = []
    for file in sorted((ROOT / "tests").rglob("*.*")):
        with contextlib.suppress(HeadError):  # the collection reports it
            found += jobs_of(str(file.relative_to(ROOT)))
    return found


def write_times(file, times):
    rows = (f"{name}\t{wall:.1f}\t{cpu:.1f}\n" for name, (wall, cpu) in sorted(times.items()))
    file.write_text("# test\twall time\tCPU time, in seconds. `pytest --record-times` writes this file.\n" + "".join(rows))


class Summary:
    def __init__(self, config):
        self.config = config
        self.start = time.monotonic()
        self.total = None
        self.results = {}  # by the test's ID
        self.uncollected = set()  # files with a wrong head
        # While this file exists, the scripts' waits are short (tests/lib/test.sh).
        self.many_failed = ROOT / f"build/test-logs/.many-failed-{os.getpid()}"
        self.many_failed.unlink(missing_ok=True)
        os.environ["FERRY_TEST_MANY_FAILED"] = str(self.many_failed)

    def print(self, line):
        self.config.get_terminal_writer().line(line)
        self.config.get_terminal_writer().flush()

    def pytest_collection_finish(self, session):
        self.total = len(session.items)

    def pytest_collectreport(self, report):
        if report.failed:
            self.uncollected.add(report.nodeid)

    def pytest_xdist_node_collection_finished(self, ids):
        self.total = len(ids)

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self, report):
        return report.outcome if report.when == "call" or not report.passed else "", "", ""

    def pytest_runtest_logreport(self, report):
        if report.when != "call" and report.passed:
            return
        result = {"passed": 0, "failed": [], "skipped": [], "repeated": [], "quarantined": [], "cpu": 0,
                  **dict(report.user_properties), "wall": report.duration}
        if report.failed and not result["failed"]:
            result["failed"] = [str(report.longrepr).strip().split("\n")[0]]
        self.results[report.nodeid] = result
        self.print(f"[{len(self.results):3}/{self.total}] {'FAIL' if report.failed else 'ok':4} {report.nodeid}: "
                   f"{result['passed']} passed, {len(result['failed'])} failed, {len(result['skipped'])} skipped "
                   f"({report.duration:.1f} s)")
        if report.failed and sum(bool(each["failed"]) for each in self.results.values()) == MANY_FAILURES:
            self.print(f"{MANY_FAILURES} tests have failed. From now on, scripts wait only a tenth of their usual time.")
            self.many_failed.parent.mkdir(parents=True, exist_ok=True)
            self.many_failed.touch()

    def listed(self, key):
        return [f"{name}: {entry}" for name, result in self.results.items() for entry in result[key]]

    def print_left_out(self):
        ran = {job_of(name).id for name in self.results}
        for tier, command in COMMANDS.items():
            jobs = [job for job in all_jobs() if job.tier == tier]
            if left := [job for job in jobs if job.id not in ran]:
                folders = ", ".join(sorted({job.path.split("/")[1] for job in left}))
                self.print(f"Not in this run: {len(left)} of the {len(jobs)} tests of the tier '{tier}' ({folders}). "
                           f"`{command}` runs them.")

    def print_guests(self):
        counts = collections.Counter(job_of(name).where_guests_run for name, result in self.results.items()
                                     if result["passed"] or result["failed"])
        counts.pop(None, None)
        for where, count in counts.most_common():
            self.print(f"Guests ran {where} in {count} test{'s' * (count != 1)}.")
        if counts and not any("KVM" in where for where in counts):
            self.print("No guest ran on this computer's own KVM: docs/internals/testing.md#the-stand-in-for-kvm")

    def record_times(self):
        measured = {job_of(name).id: (result["wall"], result["cpu"]) for name, result in self.results.items()
                    if result["passed"] and not result["failed"]}
        write_times(ROOT / "build/test-times.tsv", measured)
        if self.config.getoption("record_times"):
            known = {job.id for job in all_jobs()}
            recorded_times.cache_clear()  # another run may have recorded times meanwhile
            write_times(TIMES, {name: times for name, times in {**recorded_times(), **measured}.items() if name in known})

    def pytest_unconfigure(self):
        self.many_failed.unlink(missing_ok=True)
        if not self.results:
            return
        self.record_times()
        for key in ("skipped", "repeated", "quarantined", "failed"):
            for line in self.listed(key):
                self.print(f"{key.upper()} {line}")
        for path in sorted(self.uncollected):
            self.print(f"FAILED {path}: its tests can't be collected")
        self.print_left_out()
        self.print_guests()
        cpu = sum(result["cpu"] for result in self.results.values())
        self.print(f"{len(self.results)} of {self.total} tests ran in {(time.monotonic() - self.start) / 60:.1f} minutes, "
                   f"with {cpu / 60:.1f} minutes of CPU time and {len(self.listed('repeated'))} repeats. "
                   "Their output is in build/test-logs.")
        passed = sum(result["passed"] for result in self.results.values())
        skipped = len(self.listed("skipped") + self.listed("quarantined"))
        self.print(f"{passed} passed, {len(self.listed('failed')) + len(self.uncollected)} failed, {skipped} skipped")
