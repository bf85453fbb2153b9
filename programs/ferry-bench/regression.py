"""--fail-if-worse: the runs rule out a regression beyond the limit, prove one, or can't tell (docs/internals/measuring.md)."""

import math
import statistics

from errors import Failure, UsageError
from measuring import stats
from tables import number, percent

PASSED, WORSE, UNDECIDED = "not worse", "worse", "can't tell"
STATUSES = {PASSED: 0, WORSE: 1, UNDECIDED: Failure.status}
RUNS_LIMIT = 1000  # of --runs
DIGITS = 12  # without rounding, 103 would be more than 3% above 100
WARNING_LIMIT = 0.03  # without --fail-if-worse, bad runs get a warning if they add this much to the mean
NAMED_RUNS_LIMIT = 5
RUNS_MARGIN = 2  # with only just enough runs, every second benchmark would still be undecided


def loss_interval(row, alpha):
    """By how much the row is worse at least and at most, as fractions. None if the runs say nothing about that."""
    before, after = row["baseline_values"], row["values"]
    if not before or not after or stats.critical_u(len(before), len(after), alpha) < 0:
        return None
    low, high = stats.change_interval(before, after, alpha)
    if low is None:  # the median was 0, so each real change exceeds all percentages
        if not row["difference"]["is_significant"]:
            is_no_higher = max(after) <= max(before) and statistics.fmean(after) <= statistics.fmean(before)
            return (0, 0) if row["better"] == "lower" and is_no_higher else None
        low = high = math.inf if row["difference"]["is_higher"] else -math.inf
    low, high = round(low, DIGITS), round(high, DIGITS)
    return (low, high) if row["better"] == "lower" else (-high, -low)


def find_bad_runs(row, limit):
    """The stats.Tail of a row whose much worse runs add more than `limit` to its mean, beyond chance. Otherwise None."""
    if not row["values"] or not row["baseline_values"]:
        return None
    tail = stats.tail(row["baseline_values"], row["values"], row["better"] == "lower")
    return tail if round(tail.least_loss, DIGITS) > limit else None


def describe_bad_runs(row, tail):
    runs = [f"run {row['rounds'][index]} ({number(row['values'][index])})" for index in tail.indexes]
    more = f" and {len(runs) - NAMED_RUNS_LIMIT} more" if len(runs) > NAMED_RUNS_LIMIT else ""
    return (f"{row['metric']} for {row['label']} is much worse than the baseline median ({number(row['baseline']['median'])}) in "
            f"{', '.join(runs[:NAMED_RUNS_LIMIT])}{more}")


def describe_zeros(row):
    """Returns a warning or None. A rate that is always zero usually comes from the wrong field, such as the reads of a write job."""
    for label, values in ((row["label"], row["values"]), (row["baseline_label"], row["baseline_values"])):
        if row["better"] == "higher" and values and not any(values):
            where = " of the earlier benchmark" * (label == row["label"] and any(row["values"]))
            return f"{row['metric']} for {label} is zero in every run{where}. Check that the metric applies to this workload"
    return None


def runs_to_tell(row, limit, alpha, worse_alpha):
    """An interval shrinks with the square root of the runs. It must no longer include the limit."""
    runs = min(len(row["values"]), len(row["baseline_values"]))
    interval, change = loss_interval(row, alpha), row.get("difference", {}).get("change")
    if not interval or change is None:
        return max(stats.least_runs(worse_alpha), RUNS_MARGIN * runs)
    loss = change if row["better"] == "lower" else -change
    if loss > limit:
        interval = loss_interval(row, worse_alpha) or interval
    if loss == limit:
        return math.inf
    half_width = (interval[1] - interval[0]) / 2
    return max(stats.least_runs(worse_alpha), runs + 1, math.ceil(RUNS_MARGIN * runs * (half_width / (loss - limit)) ** 2))


def looks_worse(row, limit, alpha):
    """Whether the row would exceed the limit if it were the only one. Without an interval, the medians decide."""
    if interval := loss_interval(row, alpha):
        return interval[0] > limit
    return "difference" not in row or row["summary"]["median"] != row["baseline"]["median"]


def explain_undecided(row, limit, alpha, worse_alpha):
    if "difference" in row and row["baseline"]["median"] == 0 and any(row["values"] + row["baseline_values"]):
        return (f"{row['metric']} for {row['label']} varies, but a percentage change from a baseline median of 0 is undefined. "
                "Select other metrics with --metric")
    runs = runs_to_tell(row, limit, alpha, worse_alpha)
    interval = loss_interval(row, alpha)
    found = f"may be worse by up to {percent(interval[1])}" if interval else "has too few runs for a confidence interval"
    advice = (f"A clear result needs about {runs} runs per benchmark" if runs <= RUNS_LIMIT else
              f"Even {RUNS_LIMIT} runs wouldn't be enough, because the change is too close to the limit at this noise level")
    return f"metric '{row['metric']}' for {row['label']} {found}. {advice}"


def decide(comparison, limit):
    """Returns {"answer": …, "reasons": […]}. To pass, each row must pass, which needs no correction for their number. One row is
    enough to fail, so that level is divided among them. A noisy ready-made metric only matters if it looks worse."""
    for metric in comparison["metrics"]:
        if not metric["better"]:
            raise UsageError(f"--fail-if-worse: cannot tell whether higher or lower is better for '{metric['name']}'. Pass --metric "
                             f"{metric['name']}:higher or {metric['name']}:lower, plus a --metric option for every other metric to check")
    limit = round(limit, DIGITS)
    rows, alpha = comparison["rows"], comparison["alpha"]
    worse_alpha = alpha / len(rows)
    noisy = {metric["name"] for metric in comparison["metrics"] if "noisy" in metric}
    worse, undecided, excused = [], [], set()
    for row in rows:
        proven, possible = loss_interval(row, worse_alpha), loss_interval(row, alpha)
        tail = find_bad_runs(row, limit)  # the intervals assume that all runs shift alike
        has_repeated_spikes = tail and len(tail.indexes) > 1 and row["baseline"]["median"]
        if proven and proven[0] > limit:
            worse.append(f"{row['metric']} for {row['label']} is worse by more than {limit * 100:g}%")
        elif tail and tail.p <= worse_alpha / 2:
            worse.append(describe_bad_runs(row, tail))
        elif zeros := describe_zeros(row):
            undecided.append(zeros)
        elif row["metric"] in noisy and not looks_worse(row, limit, alpha) and not has_repeated_spikes:
            if tail or not possible or possible[1] > limit:
                excused.add(row["metric"])
        else:
            if tail:
                undecided.append(f"{describe_bad_runs(row, tail)}. More runs would show whether this is due to chance")
            if not possible or possible[1] > limit:
                undecided.append(explain_undecided(row, limit, alpha, worse_alpha))
    if worse:
        return {"answer": WORSE, "reasons": worse}
    if not comparison["is_complete"]:
        undecided.append("some runs failed or are missing, or the benchmarks differ in exit status, leftover processes or kernel errors")
    if undecided:
        return {"answer": UNDECIDED, "reasons": [f"the {limit * 100:g}% regression check is inconclusive: {each}" for each in undecided]}
    reason = f"no metric is worse by more than {limit * 100:g}%"
    if excused:
        reason += f", except possibly {', '.join(sorted(excused))} (too noisy to tell). To require a metric to pass, select it with --metric"
    return {"answer": PASSED, "reasons": [reason]}
