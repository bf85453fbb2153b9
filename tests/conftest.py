"""Lets pytest run ferry's tests, which are programs and scripts that print TAP. See docs/internals/testing.md."""

import fnmatch
import hashlib
import os
import signal
import subprocess
import sys

import pytest
from _pytest.runner import runtestprotocol

sys.path.insert(0, os.path.join(os.path.dirname(__file__), "lib"))
import stand_in  # pylint: disable=wrong-import-position
from runner import jobs, process, schedule, summary  # pylint: disable=wrong-import-position

QUARANTINE_LIMIT = 10
SAMPLE_SIZE = 2
REPEATS = 2


class Failed(Exception):
    """A test has failed. The message is what the user needs to see."""


def excerpt(output):
    """The failed checks with their details, and the end of the output."""
    lines, kept, failing = output.rstrip().split("\n"), [], False
    for line in lines[:-60]:
        failing = "not ok" in line or (failing and line.startswith("#"))
        if failing:
            kept.append(line)
    return "\n".join(line[:400] for line in kept[:100] + ["..."] * (len(lines) > 60) + lines[-60:])


def quarantine():
    """{test's ID: reason}"""
    entries = [line.split(None, 1) for line in jobs.read_list("quarantine")]
    if len(entries) > QUARANTINE_LIMIT or any(len(entry) != 2 for entry in entries):
        raise pytest.UsageError(f"tests/quarantine may have {QUARANTINE_LIMIT} tests, and each needs a reason")
    for name, _ in entries:
        if name.startswith("tests/sim/") or fnmatch.fnmatchcase(name, "tests/cluster/*.py::*"):
            raise pytest.UsageError(f"{name} can't be in tests/quarantine: any of its failures may be a broken invariant")
    return dict(entries)


class TapItem(pytest.Item):
    # What runs in this worker. A boot of the lab outlives a test; `queued` are the tests that it has yet to report.
    running, queued = None, []

    def __init__(self, *, job, **arguments):
        super().__init__(**arguments)
        self.job, self.started = job, False
        self.log = jobs.ROOT / "build/test-logs" / (self.nodeid.removeprefix("tests/").replace("/", ".") + ".log")
        for mark in (job.tier, *job.needs):
            self.add_marker(mark.replace("-", "_"))
        self.add_marker(pytest.mark.timeout(job.limit, method="signal"))

    @classmethod
    def stop_running(cls):
        if cls.running:
            cls.running.close()
        cls.running, cls.queued = None, []

    def start(self):
        self.stop_running()
        TapItem.queued = [self] + [item for item in self.session.items
                                   if not item.started and item.job.shared_boot and item.job.shared_boot == self.job.shared_boot]
        TapItem.running = process.InLab([item.job for item in self.queued]) if self.job.in_lab else process.OnHost(self.job)

    def run_once(self, log):
        if self.queued[:1] != [self]:
            self.start()
        running = self.running
        try:
            outcome = running.next_outcome()
        except BaseException:  # the time limit, or Ctrl-C
            self.stop_running()
            log.write(running.current_output())
            raise
        self.queued.pop(0)
        if not self.queued or outcome.excuse(self.job):
            self.stop_running()
        log.write(outcome.output)
        return outcome

    def runtest(self):
        cpu, repeated = process.cpu_seconds(), []
        self.log.parent.mkdir(parents=True, exist_ok=True)
        with open(self.log, "w", encoding="utf-8") as log:
            outcome = self.run_once(log)
            while (excuse := outcome.excuse(self.job)) and len(repeated) < REPEATS:
                repeated.append(f"{excuse}; what failed first: {outcome.failed[0]}")
                log.write(f"\n# The test is repeated, because {excuse}.\n")
                outcome = self.run_once(log)
        failed, quarantined = list(outcome.failed), []
        if os.environ.get("CI"):
            allowed = jobs.read_list("allowed_skips")
            failed += [f"tests/allowed_skips doesn't allow the skip of '{skip}'" for skip in outcome.skipped
                       if not any(fnmatch.fnmatchcase(f"{self.job.id}: {skip}", pattern) for pattern in allowed)]
        if (reason := quarantine().get(self.job.id)) and not outcome.invariant_is_broken:
            failed, quarantined = [], [f"{name} ({reason})" for name in failed]
        self.user_properties += {"passed": len(outcome.passed), "failed": failed, "skipped": outcome.skipped,
                                 "repeated": repeated, "quarantined": quarantined, "cpu": process.cpu_seconds() - cpu}.items()
        if failed:
            raise Failed(f"{failed[0]}\n{excerpt(outcome.output)}")
        if quarantined:
            pytest.xfail(reason)
        if not outcome.passed:
            pytest.skip(outcome.skipped[0])

    def repr_failure(self, excinfo, style=None):
        if excinfo.errisinstance(Failed):
            return str(excinfo.value)
        if excinfo.errisinstance(pytest.fail.Exception):
            return f"it didn't end within {self.job.limit} s\n{excerpt(self.log.read_text())}"
        return super().repr_failure(excinfo, style)

    def reportinfo(self):
        return self.path, 0, self.nodeid


class TapFile(pytest.File):
    def collect(self):
        count = self.config.getoption("repeat")
        try:
            found = jobs.jobs_of(self.nodeid)
        except jobs.HeadError as error:
            raise self.CollectError(str(error)) from error
        for job in found:
            for number in range(1, count + 1):
                yield TapItem.from_parent(self, name=job.name + f"#{number}" * (count > 1), job=job)


@pytest.hookimpl(hookwrapper=True)
def pytest_collect_file(file_path, parent):
    # pytest's own collector would import the scripts that are written in Python.
    (yield).force_result([TapFile.from_parent(parent, path=file_path)] if file_path.suffix in (".sh", ".py", ".c") else [])


def pytest_addoption(parser):
    group = parser.getgroup("ferry")
    group.addoption("--repeat", type=int, default=1, metavar="N", help="run each test N times")
    group.addoption("--record-times", action="store_true", help="write the times of the tests that pass to tests/times.tsv")


def pytest_configure(config):
    # However the run is interrupted, the tests' processes have to end.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    quarantine()
    hosts = [stand_in.GENERIC, *stand_in.recorded_hosts()]
    if stand_in.host() not in (None, *hosts):
        raise pytest.UsageError(f"STAND_IN={stand_in.host()} is no recorded host. They are: {', '.join(hosts)}")
    # With xdist, pytest would end without a message.
    for path in (word.partition("::")[0] for word in config.args):
        if not os.path.exists(path):
            raise pytest.UsageError(f"{path} doesn't exist")
    marks = {**jobs.TIERS, **jobs.NEEDS, "sample": "one of the short tests of `make soak`, chosen by the commit's hash"}
    for mark, meaning in marks.items():
        config.addinivalue_line("markers", f"{mark.replace('-', '_')}: {meaning}")
    if config.getoption("collectonly"):
        config.option.verbose += 1  # the tests' IDs instead of their numbers
    elif not hasattr(config, "workerinput"):
        config.pluginmanager.register(summary.Summary(config))


def mark_sample(items):
    commit = subprocess.run(["git", "rev-parse", "HEAD"], cwd=jobs.ROOT, capture_output=True, check=False).stdout
    short = [item for item in items if "short" in item.job.needs]
    for item in sorted(short, key=lambda item: hashlib.sha256(commit + item.nodeid.encode()).digest())[:SAMPLE_SIZE]:
        item.add_marker("sample")


@pytest.hookimpl(hookwrapper=True, trylast=True)
def pytest_collection_modifyitems(session, config, items):
    mark_sample(items)
    # The long tests run only if the user has asked for them, by -m, --lf or their ID, or if their file has no others.
    if not config.getoption("markexpr"):
        failed = config.cache.get("cache/lastfailed", {}) if config.getoption("lf") else {}

        def is_named(item):
            only_soak = all(job.tier == "soak" for job in jobs.jobs_of(item.job.path))
            return session.isinitpath(item.path) and (only_soak or any(word.endswith("::" + item.name) for word in config.args))

        items[:] = [item for item in items if item.job.tier != "soak" or item.nodeid in failed or is_named(item)]
    yield
    items[:] = [items[index] for batch in schedule.batches([item.job for item in items]) for index in batch]


def pytest_xdist_auto_num_workers(config):
    """Each worker takes a moment to start, so a few files get only a few."""
    if all(os.path.isfile(word.partition("::")[0]) for word in config.args or ["."]):
        return min(schedule.WORKERS, 2 * len(config.args) * config.getoption("repeat"))
    return schedule.WORKERS


def pytest_xdist_make_scheduler(config, log):
    return schedule.Scheduler(config, log)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item, nextitem):
    """Runs each test once, although schedule.Scheduler sends some twice."""
    if not item.started:
        item.started = True
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        runtestprotocol(item, nextitem=None)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


def pytest_sessionfinish():
    TapItem.stop_running()
