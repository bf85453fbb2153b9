#!/usr/bin/python3
# test: check background -- 100
# test[long]: soak background -- 400
"""`ferry bench compare` with seeded samples: it finds planted differences, and false ones no more often than its level says."""

import collections
import itertools
import json
import math
import random
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path.append(str(ROOT / "programs/ferry-bench"))

import page
import plan
import regression
import results
from measuring import stats
from scipy.stats import binom, mannwhitneyu

chance = random.Random(1)
NOISES = {"normal": lambda: chance.gauss(100, 3), "skewed": lambda: 98 + chance.expovariate(0.4),
          "outliers": lambda: chance.gauss(100, 2) * (3 if chance.random() < 0.05 else 1),
          "ties": lambda: round(chance.gauss(100, 0.7))}
TRIALS = int(sys.argv[1]) if len(sys.argv) > 1 else 100
failed = False


def check(what, passed):
    global failed
    failed |= not passed
    print(f"{'ok' if passed else 'not ok'} - {what}")


def benchmark(noise=NOISES["normal"], factor=1, runs=10, combinations=1, better="lower"):
    return {"kind": "results", "format": 1, "host": {}, "title": "<script>", "command_line": "", "started": "", "version": "",
            "digests": {}, "metrics": [{"name": "m", "better": better, "unit": ""}],
            "combinations": [{"parameters": {"n": f"'`%s\n{i}"}, "guest_kernel": "", "digests": {},
                              "runs": [{"values": {"m": noise() * factor}, "totals": {}} for _ in range(runs)]}
                             for i in range(combinations)]}


def count_findings(verdicts, factor=1, alpha=0.05, **shape):
    comparisons = (results.compare(benchmark(**shape), benchmark(factor=factor, **shape), [], alpha) for _ in range(TRIALS))
    return sum(any(row["verdict"] in verdicts for row in each["rows"]) for each in comparisons)


def count_answers(answer, factor, **shape):
    """With a limit of 3 %."""
    comparisons = (results.compare(benchmark(**shape), benchmark(factor=factor, **shape), [], 0.05) for _ in range(TRIALS))
    return sum(regression.decide(each, 0.03)["answer"] == answer for each in comparisons)


def check_level(what, count, alpha=0.05):
    """A correct method exceeds the bound with one seed in a thousand."""
    check(f"{what}: {count} of {TRIALS}", count <= binom.ppf(0.999, TRIALS, alpha))


def check_command(what, before, after, status, text, tolerance="3%", options=()):
    with tempfile.TemporaryDirectory() as work:
        for name, document in (("a", before), ("b", after)):
            Path(work, name).write_text(json.dumps(document))
        result = subprocess.run([ROOT / "build/ferry", "bench", "compare", "a", "b", "--fail-if-worse", tolerance, "--export-html", "page",
                                 *options],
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
samples = [[[noise() + shift for _ in range(count)] for count, shift in zip(counts, (0, 2))]
           for noise in NOISES.values() for counts in itertools.product((4, 8, 9, 60), repeat=2)]
check("the U test agrees with SciPy's", all(
    math.isclose(stats.mann_whitney(*pair)[0], max(mannwhitneyu(*pair).pvalue, stats.least_p(*map(len, pair)))) for pair in samples))
check("the interval of 30 values has the ranks of the textbooks", stats.median_interval(range(1, 31))[:2] == (10, 21))
check("the critical values of U are those of the textbooks",
      [stats.critical_u(*counts, 0.05) for counts in ((3, 3), (4, 4), (10, 10), (5, 20), (20, 20))] == [-1, 0, 23, 20, 127])
check("and the approximation for many runs is close to them", 0 <= stats.critical_u(50, 50, 0.05) * 51 / 50 - stats.critical_u(50, 51, 0.05) + 3 < 6)

# ---- the regression check ----
SHAPES = {**NOISES, "quiet": lambda: chance.gauss(100, 1), "noisy": lambda: chance.lognormvariate(4.6, 0.25),
          "two modes": lambda: chance.gauss(chance.choice((90, 110)), 1)}
for name, noise in SHAPES.items():
    check_level(f"the regression check passes 3.1 %, {name}", count_answers(regression.PASSED, 1.031, noise=noise))
    check_level(f"the regression check fails 2.9 %, {name}", count_answers(regression.WORSE, 1.029, noise=noise))
check_level("the regression check passes 3.1 % less of a rate", count_answers(regression.PASSED, 0.969, better="higher"))
check_level("the regression check fails one of 4 combinations at 2.9 %", count_answers(regression.WORSE, 1.029, combinations=4))
for factor, answer in ((1, regression.PASSED), (1.1, regression.WORSE)):
    count = count_answers(answer, factor, noise=SHAPES["quiet"])
    check(f"with 1 % of noise, a factor of {factor} is '{answer}': {count} of {TRIALS}", count >= 0.9 * TRIALS)

# ---- some runs get much worse. docs/internals/measuring.md has these counts ----
TAIL_SHAPES = {"normal": SHAPES["quiet"], "skewed": lambda: 99 + chance.lognormvariate(0, 1),
               "two-peaked": lambda: chance.gauss(150 if chance.random() < 0.2 else 100, 1)}


def slowed(document, factor):
    """Makes each fifth run worse."""
    for run in document["combinations"][0]["runs"][4::5]:
        run["values"]["m"] *= factor
    return document


for (name, noise), runs, factor in itertools.product(TAIL_SHAPES.items(), (10, 50) if TRIALS > 100 else (10,), (1, 2, 10)):
    comparisons = (results.compare(benchmark(noise, runs=runs), slowed(benchmark(noise, runs=runs), factor), [], 0.05) for _ in range(TRIALS))
    answers = collections.Counter(regression.decide(each, 0.03)["answer"] for each in comparisons)
    print(f"# {name}, {runs} runs, each fifth one times {factor}: {dict(answers)}")
    if factor == 1:
        check_level(f"the regression check fails equal benchmarks of {runs} runs, {name}", answers[regression.WORSE])
    else:
        check_level(f"the regression check passes {runs} runs of which a fifth take {factor} times as long, {name}", answers[regression.PASSED])
    if factor == 1 and runs == 50:
        check(f"and passes most of them: {answers[regression.PASSED]} of {TRIALS}", answers[regression.PASSED] >= 0.75 * TRIALS)
check_command("much worse runs are named", benchmark(lambda: 100), slowed(benchmark(lambda: 100), 10), 125, "run 5 (1,000), run 10 (1,000)")
check_command("also those of a rate", benchmark(lambda: 100, better="higher"), slowed(benchmark(lambda: 100, better="higher"), 0.1), 125, "run 5 (10)")
check_command("and errors where there were none", benchmark(lambda: 0), benchmark(iter([0] * 9 + [7]).__next__), 125, "run 10 (7)")
check_command("enough of them fail", benchmark(runs=50), slowed(benchmark(runs=50), 10), 1, "and 5 more")
check_command("the baseline's own are no regression", slowed(benchmark(lambda: 100), 10), benchmark(lambda: 100), 0, "no metric is worse")

# ---- a matrix, whose new build is slower only with 4 vCPUs ----
matrix = benchmark(combinations=4)
for combination, (build, cpus, median) in zip(matrix["combinations"], (("old", 1, 400), ("old", 4, 100), ("new", 1, 400), ("new", 4, 200))):
    combination.update(parameters={"build": build, "cpus": str(cpus)},
                       runs=[{"values": {"m": median + i}, "totals": {}} for i in range(10)])
baseline = plan.read_baseline({}, {"build": ["old", "new"], "cpus": ["1", "4"]})
analysed = results.analyse({**matrix, "baseline": baseline})
check("only rows that differ in one parameter are compared",
      [row["verdict"] for row in analysed["rows"]] == ["baseline", "baseline", "no difference found", "worse"])
check("the report plots changes, curves and runs", page.metric_section(analysed, analysed["metrics"][0]).count("<figure>") == 3)
for run in matrix["combinations"][3]["runs"]:
    run["values"]["m"] *= 1000
analysed = results.analyse({**matrix, "baseline": baseline})
check("and large changes as factors", "× higher" in page.metric_section(analysed, analysed["metrics"][0]))

same, broken = benchmark(), benchmark()
broken["combinations"][0]["runs"][0] = {"error": "crashed"}
check_command("equal results", same, same, 0, "no difference found", "10%")
spread = iter([70, 76, 84, 92, 98, 102, 110, 122, 138, 160] * 2)
check_command("noise that hides a regression doesn't pass", benchmark(spread.__next__), benchmark(spread.__next__, 1.25), 125,
              "runs per benchmark")
undirected = benchmark(better=None), benchmark(factor=2, better=None)
check_command("a metric without a direction can't be checked", *undirected, 255, "--metric m:higher or m:lower")
check_command("a wrong option stops git bisect", *undirected, 255, "unknown option", options=["--nonsense"])
check_command("until it gets one", *undirected, 1, "worse by more than 3%", options=["--metric", "m:lower"])
check_command("errors where there were none are worse", benchmark(lambda: 0), benchmark(lambda: 2), 1, "worse by more than 3%")
check_command("and none are not", benchmark(lambda: 0), benchmark(lambda: 0), 0, "no metric is worse")
check_command("a regression fails", same, benchmark(factor=1.2), 1, "worse by more than 3%")
check_command("unless it is tolerated", same, benchmark(factor=1.2), 0, "worse", "30%")
check_command("an export to - is printed", same, same, 0, "| --- |", "10%", options=["--export-markdown", "-"])
check_command("exactly the limit is not more", benchmark(lambda: 100), benchmark(lambda: 103), 0, "passed: no metric is worse")
check_command("more can be better", benchmark(better="higher"), benchmark(factor=1.2, better="higher"), 0, "  better")
check_command("noise is named", same, benchmark(lambda: chance.gauss(100, 30), runs=50), 0, "is larger than the difference", "50%")
check_command("too few runs don't pass", benchmark(runs=3), benchmark(factor=2, runs=3), 125, "too few runs")
check_command("nor do failed runs", broken, broken, 125, "1 of 10 runs failed")
gives_up = benchmark(factor=0.1)
for run in gives_up["combinations"][0]["runs"]:
    run["exit_status"] = 2
check_command("nor a command that now gives up", same, gives_up, 125, "10 of 10 runs exited with status 2")
leaves = benchmark(factor=0.1)
leaves["combinations"][0]["runs"][0]["left_running"] = "work"
check_command("nor one that now works in the background", same, leaves, 125, "processes running in the background (work)")
cached = benchmark()
cached["combinations"][0]["disks"] = [{"id": "disk0", "cache": "writeback", "read_only": False, "is_served": False, "storage": "a"}]
for stored, expected in ((1 << 20, 1), (99 << 20, 0)):
    for run in cached["combinations"][0]["runs"]:
        run["totals"] = {"disk_reads": 100, "disk_read_bytes": 100 << 20, "storage_read_bytes": stored}
    check(f"reads of which the storage has delivered {stored >> 20} % get {expected} warnings",
          sum("host cache" in warning and "99.0%" in warning for warning in results.warnings_about(cached))
          == expected == len([*results.warnings_about(cached)]))
check_command("nor a missing combination", benchmark(factor=2, combinations=2), same, 125, "only one of the benchmarks")
check_command("damaged results aren't a regression", same, {**same, "combinations": [7]}, 125, "corrupt")
check_command("another format is named", same, {**same, "format": 9}, 125, "format 9")
sys.exit(failed)
