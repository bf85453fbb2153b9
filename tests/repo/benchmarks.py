#!/usr/bin/python3
# test: quick
"""The benchmark harness and `publish`, with invented measurements: only real differences are reported as differences."""

import contextlib
import fnmatch
import io
import itertools
import json
import random
import re
import runpy
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/performance"))

import harness
import link
import published

publish = runpy.run_path(str(ROOT / "tests/performance/publish"))
ROW = published.Row("Time", "start", "first_byte_ms", "lower", published.Baseline("QEMU", "qemu*"))
failed = False
random.seed(1)  # ferry and its control share their invented values, so the results depend on the order of their turns


def check(what, passed):
    global failed
    failed |= not passed
    print(f"{'ok' if passed else 'not ok'} - {what}")


def subject(*values):
    values = itertools.cycle(values)
    return lambda: {ROW.metric: next(values)}


def measure(rounds=7, busy_cpus=0, **subjects):
    with contextlib.redirect_stderr(io.StringIO()):
        result = harness.Case(ROW.case, "", [harness.Metric(ROW.metric, "ms")], subjects, guest=harness.NO_GUEST).run(rounds)
    return result | {"where": "host", "host": {}, "busy_cpus": busy_cpus}


def accepted(result):
    """Returns the results that `publish` would store, or None."""
    with tempfile.NamedTemporaryFile("w") as file, contextlib.suppress(SystemExit), contextlib.redirect_stderr(io.StringIO()):
        print(json.dumps([result]), file=file, flush=True)
        return publish["read_runs"]([file.name])
    return None


def comparison(result):
    return publish["Comparison"](accepted(result), ROW)


fast = measure(ferry=subject(10, 11, 12), qemu=subject(20, 22, 24))
check("the control is measured as often as the subjects", [len(values) for values in fast["values"].values()] == [7, 7, 7])
check("a clear gain is reported, with its interval",
      re.fullmatch(r"0\.500 \(0\.4\d+ to 0\.[56]\d+\) ahead", " ".join(comparison(fast).cells()[-2:])))
slow = measure(ferry=subject(10, 11, 12), qemu=subject(20, 22, 24), qemu_tuned=subject(5, 6))
check("the baseline counts with its best settings", comparison(slow).verdict() == "behind")
erratic = measure(ferry=subject(10, 11, 12), qemu=subject(20, 22, 24), qemu_tuned=subject(5, 30, 31))
check("ferry is only ahead if it beats every setting", comparison(erratic).verdict() == "no measurable difference")
noisy = measure(ferry=subject(10, 20, 30), qemu=subject(12, 24, 36))
check("noise isn't reported as a gain", comparison(noisy).verdict() == "no measurable difference")
biased = fast | {"values": fast["values"] | {harness.CONTROL: fast["values"]["qemu"]}}
check("neither is a gain whose control failed", comparison(biased).verdict().startswith("no measurable difference"))
check("runs only agree if their intervals overlap",
      comparison(fast).ratio.overlaps(comparison(fast).ratio) and not comparison(fast).ratio.overlaps(comparison(slow).ratio))

broken = measure(ferry=subject(1), qemu=lambda: {}["missing"])
check("a broken subject doesn't stop the others", list(broken["failed"]) == ["qemu"] and len(broken["values"]["ferry"]) == 7)
check("but its run can't be published", not accepted(broken))
check("nor can a run with too few rounds", not accepted(measure(rounds=4, ferry=subject(1))))
check("or one from a busy host", not accepted(measure(busy_cpus=1, ferry=subject(1))))

with tempfile.NamedTemporaryFile("w") as console:
    print("ferry-guest: test=pattern result=fail", file=console, flush=True)
    waiting = measure(ferry=lambda: link.wait_for(console.name, "pattern ready", limit=float("inf")))
    check("a case stops waiting for a guest that has failed", "result=fail" in waiting["failed"]["ferry"])

cases = set(re.findall(r"^[\w-]+", subprocess.check_output([ROOT / "tests/performance/run", "--list"], text=True), re.M))
patterns = " ".join(re.findall(r": soak .* -- (.*)", (ROOT / "tests/machine/measure/benchmark_cases.sh").read_text())).split()
untested = cases - {name for pattern in patterns for name in fnmatch.filter(cases, pattern)}
check(f"make soak runs every case {' '.join(untested)}".strip(), not untested)
check("every published case exists", published.CASES <= cases)
sys.exit(failed)
