"""Summaries, comparisons and warnings: of one benchmark, and of two (docs/reference/report.md)."""

import dataclasses
import json

from errors import Failure, UsageError
from measuring import stats
from metrics import is_number
from tables import label_of, percent

FORMAT = 1
STEAL_LIMIT = 0.05  # of the vCPUs' CPU time


def read_document(path, kind):
    try:
        document = json.loads(path.read_text())
    except (ValueError, RecursionError) as why:
        raise Failure(f"'{path}' is damaged: {why}") from None
    if not isinstance(document, dict) or document.get("kind") != kind:
        raise Failure(f"'{path}' doesn't have the {kind} of `ferry bench`")
    if document.get("format") != FORMAT:
        raise Failure(f"'{path}' has format {document.get('format')}, and this ferry reads format {FORMAT}")
    return document


def read_results(path):
    file = path / "results.json" if path.is_dir() else path
    if not file.exists():
        raise Failure(f"'{path}' has no results of a finished benchmark")
    return read_document(file, "results")


def read_report(folder):
    path = folder / "report.json"
    return json.loads(path.read_text()) if path.exists() else {}


def good_runs(combination):
    return [run for run in combination["runs"] if "error" not in run]


def values_of(combination, metric):
    values = [run["values"][metric["name"]] for run in good_runs(combination)]
    if not all(map(is_number, values)):
        raise Failure(f"a value of {metric['name']} is not a number")
    return values


def make_row(metric, combination, baseline):
    """`baseline` is the combination to compare with, or None."""
    row = {"metric": metric["name"], "better": metric["better"], "label": label_of(combination),
           "parameters": combination["parameters"], "values": values_of(combination, metric),
           "baseline_values": values_of(baseline, metric) if baseline else []}
    return {**row, "failed": len(combination["runs"]) - len(row["values"]),
            "summary": stats.summary(row["values"]) if row["values"] else None,
            "baseline": stats.summary(row["baseline_values"]) if row["baseline_values"] else None,
            "verdict": "all runs failed" if not row["values"] else "no baseline" if baseline else "baseline"}


def judge(rows, alpha):
    """Adds the verdicts, and returns warnings."""
    rows = [row for row in rows if row["summary"] and row["baseline"]]
    warnings = []
    for row, difference in zip(rows, stats.compare([(row["baseline_values"], row["values"]) for row in rows], alpha)):
        row["difference"] = dataclasses.asdict(difference)
        if difference.is_significant:
            row["verdict"] = "better" if difference.is_higher == (row["better"] == "higher") else "worse"
        else:
            row["verdict"] = "no difference found" if difference.has_enough_runs else "too few runs"
        if difference.is_within_noise:
            warnings.append(f"{row['metric']} of {row['label']}: the noise ({percent(difference.noise)}) is larger than "
                            f"the difference ({percent(difference.change, '+')})")
    if any(row["verdict"] == "too few runs" for row in rows):
        warnings.append("no difference found, but so few runs can't prove any: use more --runs")
    return warnings


def warnings_about(results, prefix=""):
    stolen = []
    for combination in results["combinations"]:
        runs = good_runs(combination)
        if failed := len(combination["runs"]) - len(runs):
            yield f"{prefix}{label_of(combination)}: {failed} of {len(combination['runs'])} runs have failed, and are left out"
        steal, used = (sum(run["totals"].get(key, 0) for run in runs) for key in ("steal_ns", "vcpu_ns"))
        stolen.append(steal / (steal + used or 1))
    if max(stolen, default=0) > STEAL_LIMIT:
        yield f"{prefix}the vCPUs have waited for a host CPU for up to {percent(max(stolen))} of their time: see `ferry doctor`"


def analyse(results):
    """Compares each combination with the first one."""
    first = results["combinations"][0]
    rows = [make_row(metric, combination, None if combination is first else first)
            for metric in results["metrics"] for combination in results["combinations"]]
    return {**results, "alpha": stats.ALPHA, "rows": rows, "warnings": [*warnings_about(results), *judge(rows, stats.ALPHA)]}


def pair_up(before, after, key):
    """Returns the pairs with equal keys, and the entries without a partner."""
    pairs = [(old, new) for old in before for new in after if old[key] == new[key]]
    return pairs, [each for each in before + after if all(each[key] != old[key] for old, _ in pairs)]


def compare(before, after, names, alpha):
    """`names` are the metrics to compare; none: all."""
    wanted = [[metric for metric in side["metrics"] if not names or metric["name"] in names] for side in (before, after)]
    for name in set(names) - {metric["name"] for side in wanted for metric in side}:
        raise UsageError(f"--metric: the results have no metric '{name}'")
    metrics, single_metrics = pair_up(*wanted, "name")
    pairs, singles = pair_up(before["combinations"], after["combinations"], "parameters")
    if len(singles) == 2 and not pairs:
        pairs, singles = [singles], []
    if not pairs or not metrics:
        raise Failure(f"the two benchmarks have no {'metric' if pairs else 'combination of parameters'} in common")
    rows = [make_row(metric, new, old) for _, metric in metrics for old, new in pairs]
    missing = [*(metric["name"] for metric in single_metrics), *map(label_of, singles)]
    warnings = [*(f"only one of the benchmarks has {name}" for name in missing),
                *(f"the hosts differ in their {key}" for key in ("name", "processor", "kernel")
                  if before["host"].get(key) != after["host"].get(key)),
                *["the commands differ"] * (before["command"] != after["command"]),
                *warnings_about(before, "before: "), *warnings_about(after, "after: "), *judge(rows, alpha)]
    is_conclusive = not missing and all(row["verdict"] in ("better", "worse", "no difference found") and not row["failed"] for row in rows)
    return {"kind": "comparison", "format": FORMAT, "alpha": alpha, "metrics": [metric for _, metric in metrics], "rows": rows,
            "warnings": warnings, "is_conclusive": is_conclusive}


def regressions(comparison, tolerance):
    return [row for row in comparison["rows"] if row["verdict"] == "worse"
            and (row["difference"]["change"] is None or abs(row["difference"]["change"]) > tolerance)]
