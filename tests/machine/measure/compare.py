#!/usr/bin/python3
# test: check background
"""`ferry bench compare` with seeded samples: it finds planted differences, and false ones no more often than its level says."""

import json
import random
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path.append(str(ROOT / "ferry-bench"))

import results
from measuring import stats
from scipy.stats import binom

chance = random.Random(1)
NOISES = {"normal": lambda: chance.gauss(100, 3), "skewed": lambda: 98 + chance.expovariate(0.4),
          "outliers": lambda: chance.gauss(100, 2) * (3 if chance.random() < 0.05 else 1),
          "ties": lambda: round(chance.gauss(100, 0.7))}
TRIALS = 400
failed = False


def check(what, passed):
    global failed
    failed |= not passed
    print(f"{'ok' if passed else 'not ok'} - {what}")


def benchmark(noise=NOISES["normal"], factor=1, runs=10, combinations=1, better="lower"):
    return {"kind": "results", "format": 1, "host": {}, "command": ["<script>"], "command_line": "", "started": "", "version": "",
            "digests": {}, "metrics": [{"name": "m", "better": better, "unit": ""}],
            "combinations": [{"parameters": {"n": f"'`%s\n{i}"}, "guest_kernel": "", "digests": {},
                              "runs": [{"values": {"m": noise() * factor}, "totals": {}} for _ in range(runs)]}
                             for i in range(combinations)]}


def count_findings(verdicts, factor=1, alpha=0.05, **shape):
    comparisons = (results.compare(benchmark(**shape), benchmark(factor=factor, **shape), [], alpha) for _ in range(TRIALS))
    return sum(any(row["verdict"] in verdicts for row in each["rows"]) for each in comparisons)


def check_level(what, count, alpha=0.05):
    """A correct method exceeds the bound with one seed in a thousand."""
    check(f"{what}: {count} of {TRIALS}", count <= binom.ppf(0.999, TRIALS, alpha))


def check_command(what, before, after, status, text, tolerance="3%"):
    with tempfile.TemporaryDirectory() as work:
        for name, document in (("a", before), ("b", after)):
            Path(work, name).write_text(json.dumps(document))
        result = subprocess.run([ROOT / "build/ferry", "bench", "compare", "a", "b", "--fail-if-worse", tolerance, "--export-html", "page"],
                                cwd=work, capture_output=True, text=True, check=False)
        check(what, result.returncode == status and text in result.stdout + result.stderr
              and (status > 1 or "<script>" not in Path(work, "page").read_text()))


for name, noise in NOISES.items():
    check_level(f"false differences, {name}", count_findings(("better", "worse"), noise=noise))
    found = count_findings(("worse",), 1.1, noise=noise)
    check(f"10 % are found, {name}: {found} of {TRIALS}", found >= 0.9 * TRIALS)
check_level("false differences in any of 6 combinations", count_findings(("better", "worse"), combinations=6))
check_level("false differences at a level of 1 %", count_findings(("better", "worse"), alpha=0.01), 0.01)
for runs in (6, 10, 30):
    summaries = (stats.summary([NOISES["normal"]() for _ in range(runs)]) for _ in range(TRIALS))
    check_level(f"intervals of {runs} runs miss the median", sum(not s["ci_low"] <= 100 <= s["ci_high"] for s in summaries))
check("the interval of 30 values has the ranks of the textbooks", stats.median_interval(range(1, 31))[:2] == (10, 21))

same, broken = benchmark(), benchmark()
broken["combinations"][0]["runs"][0] = {"error": "crashed"}
check_command("equal results", same, same, 0, "no difference found")
check_command("a regression fails", same, benchmark(factor=1.2), 1, "worse by more than 3%")
check_command("unless it is tolerated", same, benchmark(factor=1.2), 0, "worse", "30%")
check_command("more can be better", benchmark(better="higher"), benchmark(factor=1.2, better="higher"), 0, "  better")
check_command("noise is named", same, benchmark(lambda: chance.gauss(100, 30), runs=50), 0, "is larger than the difference", "50%")
check_command("too few runs don't pass", benchmark(runs=3), benchmark(factor=2, runs=3), 125, "too few runs")
check_command("nor do failed runs", broken, broken, 125, "1 of 10 runs have failed")
check_command("nor a missing combination", benchmark(factor=2, combinations=2), same, 125, "only one of the benchmarks")
check_command("damaged results aren't a regression", same, {**same, "combinations": [7]}, 125, "damaged")
check_command("another format is named", same, {**same, "format": 9}, 125, "format 9")
sys.exit(failed)
