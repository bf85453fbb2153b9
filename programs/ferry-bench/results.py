"""Summaries, comparisons and warnings: of one benchmark, and of two (docs/reference/report.md)."""

import dataclasses
import json
import re
import shlex
import statistics

import regression
import tool_metrics
from errors import Failure, UsageError
from files import read_text
from measuring import stats
from metrics import CPU_TIMES, NAME, TIME, describe_units, is_number, pattern_of, series_key
from tables import label_of, percent

FORMAT = 1
STEAL_LIMIT = 0.05  # of the vCPUs' CPU time
# A run that reads less than this from its disks mostly loads its programs.
MANY_READS, MANY_READ_BYTES = 1000, 16 << 20
SUSPICIOUS_FACTOR = 30  # closer to an overlooked factor of 1000 than to no change


def read_document(path, kind):
    try:
        document = json.loads(path.read_text())
    except (ValueError, RecursionError) as why:
        raise Failure(f"'{path}' is corrupt: {why}") from None
    if not isinstance(document, dict) or document.get("kind") != kind:
        raise Failure(f"'{path}' isn't a `ferry bench` {kind} file")
    if document.get("format") != FORMAT:
        raise Failure(f"'{path}' uses unsupported format {document.get('format')} (expected format {FORMAT})")
    return document


def read_results(path):
    file = path / "results.json" if path.is_dir() else path
    if not file.exists():
        raise Failure(f"no finished benchmark found at '{path}'")
    return read_document(file, "results")


def read_report(folder):
    path = folder / "report.json"
    return json.loads(read_text(path)) if path.exists() else {}


def good_runs(combination):
    return [run for run in combination["runs"] if "error" not in run]


def statuses_of(combination):
    """The exit statuses of the runs that count. Only --ignore-failure admits others than 0."""
    return sorted({run.get("exit_status", 0) for run in good_runs(combination)})


def values_of(combination, metric):
    values = [run["values"][metric["name"]] for run in good_runs(combination) if metric["name"] in run["values"]]
    if not all(map(is_number, values)):
        raise Failure(f"metric '{metric['name']}' has a non-numeric value")
    return values


def applies(metric, combination):
    """A combination whose runs all failed, or whose values were discarded, still gets a row that shows the failure."""
    runs = good_runs(combination)
    return not runs or bool(values_of(combination, metric) or units_of(metric["name"], runs))


def make_row(metric, combination, baseline):
    """`baseline` is the combination to compare with, or None."""
    row = {"metric": metric["name"], "better": metric["better"], "label": label_of(combination),
           "parameters": combination["parameters"], "values": values_of(combination, metric),
           "rounds": [number for number, run in enumerate(combination["runs"], 1) if metric["name"] in run.get("values", {})],
           "baseline_label": label_of(baseline) if baseline else None,
           "baseline_values": values_of(baseline, metric) if baseline else []}
    if metric["name"] == TIME["name"] and row["values"] and all(CPU_TIMES[0]["name"] in run["values"] for run in good_runs(combination)):
        row.update({each["name"]: statistics.median(values_of(combination, each)) for each in CPU_TIMES})
    failure = "units differ" if good_runs(combination) else "all runs failed"
    return {**row, "failed": len(combination["runs"]) - len(good_runs(combination)),
            "summary": stats.summary(row["values"]) if row["values"] else None,
            "baseline": stats.summary(row["baseline_values"]) if row["baseline_values"] else None,
            "verdict": failure if not row["values"] else "no baseline" if baseline else "baseline"}


def judge(rows, alpha):
    """Adds the verdicts, and returns warnings."""
    warnings = list(dict.fromkeys(filter(None, map(regression.describe_zeros, rows))))
    rows = [row for row in rows if row["summary"] and row["baseline"]]
    for row, difference in zip(rows, stats.compare([(row["baseline_values"], row["values"]) for row in rows], alpha)):
        row["difference"] = dataclasses.asdict(difference)
        if not row["better"]:
            row["verdict"] = ""
        elif difference.is_significant:
            row["verdict"] = "better" if difference.is_higher == (row["better"] == "higher") else "worse"
        else:
            row["verdict"] = "no difference found" if difference.has_enough_runs else "too few runs"
        if row["verdict"] in ("better", "no difference found") and (tail := regression.find_bad_runs(row, regression.WARNING_LIMIT)):
            warnings.append(regression.describe_bad_runs(row, tail))
        if difference.is_within_noise and (difference.noise or 0) > abs(difference.change or 0):
            warnings.append(f"{row['metric']} for {row['label']}: the spread between runs ({percent(difference.noise)} of the baseline) "
                            f"is larger than the difference ({percent(difference.change, '+')})")
    for name in dict.fromkeys(row["metric"] for row in rows if not row["better"]):
        warnings.append(f"{name} has no verdict because ferry can't tell whether higher or lower is better. "
                        f"Use {name}:higher or {name}:lower in --metric")
    if any(row["verdict"] == "too few runs" for row in rows):
        warnings.append("too few runs to detect a difference. Increase --runs")
    return warnings


def describe_kernel_event(event):
    return f"the guest kernel reported: {next(iter(event['lines']), event['kind'])}"


def kernel_event_kinds(combination):
    return {event["kind"] for run in good_runs(combination) for event in run.get("kernel_events", [])}


def left_running_of(combination):
    """The names of the processes that were left running, for each run that has left some."""
    return [run["left_running"] for run in good_runs(combination) if run.get("left_running")]


def warnings_about_disks(combination):
    disks, runs = combination.get("disks", []), good_runs(combination)
    for disk in disks:
        if disk.get("named_storage", disk["storage"]) != disk["storage"]:
            yield (f"the runs used a copy of '{disk['named']}' on {disk['storage']} instead of {disk['named_storage']}. "
                   "To measure the original storage, set FERRY_DATA_DIR to a directory on it")
    reads, read_bytes, storage_bytes = (sum(run["totals"].get(key, 0) for run in runs)
                                        for key in ("disk_reads", "disk_read_bytes", "storage_read_bytes"))
    if not runs or (reads < MANY_READS * len(runs) and read_bytes < MANY_READ_BYTES * len(runs)):
        return
    # Another process reads a served disk, so the machine's counter says nothing about it.
    if storage_bytes < read_bytes / 2 and not any(disk["is_served"] and disk["cache"] == "none" for disk in disks):
        is_direct = all(disk["cache"] == "none" for disk in disks)
        advice = ("Either the blocks were never written, or the file system has its own cache" if is_direct else
                  "To measure the storage itself, pass --disk-cache none or add cache=none to --disk")
        yield f"{percent(1 - storage_bytes / read_bytes)} of the guest's disk reads were served from the host cache. {advice}"


def warnings_about(results, prefix=""):
    stolen = []
    for combination in results["combinations"]:
        runs = good_runs(combination)
        if failed := len(combination["runs"]) - len(runs):
            yield f"{prefix}{label_of(combination)}: {failed} of {len(combination['runs'])} runs failed and were excluded"
        if ignored := [run["exit_status"] for run in runs if run.get("exit_status")]:
            yield (f"{prefix}{label_of(combination)}: {len(ignored)} of {len(combination['runs'])} runs exited with status "
                   f"{' or '.join(map(str, sorted(set(ignored))))} but were included because of --ignore-failure")
        for metric in results["metrics"]:
            if "warning" in metric and (most := max(values_of(combination, metric), default=0)):
                yield f"{prefix}{label_of(combination)}: up to {most:,} {metric['unit']} per run {metric['warning']}"
        if left_running := left_running_of(combination):
            yield (f"{prefix}{label_of(combination)}: {len(left_running)} of {len(combination['runs'])} runs left processes running in the "
                   f"background ({left_running[0]}), and their work wasn't measured. Add `wait` to the command. "
                   "Note that in sh, `&>FILE` also starts a background process")
        for run in combination["runs"]:
            yield from (f"{prefix}{label_of(combination)}: in run {run['round']}, {describe_kernel_event(event)}"
                        for event in run.get("kernel_events", [])[:1])
        yield from (f"{prefix}{label_of(combination)}: {warning}" for warning in warnings_about_disks(combination))
        steal, used = (sum(run["totals"].get(key, 0) for run in runs) for key in ("steal_ns", "vcpu_ns"))
        stolen.append(steal / (steal + used or 1))
    if max(stolen, default=0) > STEAL_LIMIT:
        yield f"{prefix}vCPUs spent up to {percent(max(stolen))} of their time waiting for a host CPU. For advice, run: ferry doctor"


def baseline_of(results, combination):
    """The combination that differs from this one only in having the baseline's value. None for a baseline."""
    if not results["baseline"]:
        return None
    wanted = {**combination["parameters"], results["baseline"]["name"]: results["baseline"]["value"]}
    return next((each for each in results["combinations"] if each["parameters"] == wanted and each is not combination), None)


def units_of(name, runs):
    return list(dict.fromkeys(run["units"][name] for run in runs if name in run.get("units", {})))


def discard_mixed_units(metrics, runs):
    """Removes every value of a metric or series whose unit varies, because keeping one unit would bias the sample. Returns warnings."""
    warnings = []
    keys = {metric["name"]: ("values", metric["name"]) for metric in metrics}
    keys |= {series_key(name): ("series", name) for run in runs for name in run.get("series", {})}
    for key, (member, name) in keys.items():
        units = units_of(key, runs)
        if len(units) > 1:
            warnings.append(f"cannot read '{name}': {describe_units(*units[:2])}")
            for run in runs:
                run[member].pop(name, None)
    return warnings


def check_units(metric, pairs):
    """Raises Failure if the metric's values in these pairs of combinations aren't comparable."""
    runs = [run for pair in pairs for side in pair for run in good_runs(side)]
    units = units_of(metric["name"], runs)
    if len(units) > 1:
        raise Failure(f"cannot compare '{metric['name']}': {describe_units(*units[:2])}")
    if not pattern_of(metric.get("filter", "")) or all("units" in run for run in runs):
        return
    for pair in pairs:
        sizes = [abs(statistics.median(values_of(side, metric) or [0])) for side in pair]
        if all(sizes) and max(sizes) > SUSPICIOUS_FACTOR * min(sizes):
            raise Failure(f"cannot compare '{metric['name']}': its medians are {sizes[0]:g} and {sizes[1]:g}, and one benchmark was "
                          "recorded by an older ferry that ignored suffixes such as the k in 12.2k. Repeat that benchmark")


def gaps_in(metric, combinations):
    """Yields a warning if only some of the successful runs reported the metric."""
    reported = [metric["name"] in run["values"] for each in combinations for run in good_runs(each)]
    if any(reported) and not all(reported):
        yield f"{label_of(combinations[-1])}: only {sum(reported)} of {len(reported)} runs reported {metric['name']}"


def analyse(results):
    combinations = results["combinations"]
    runs = [run for combination in combinations for run in good_runs(combination)]
    warnings = discard_mixed_units(results["metrics"], runs)
    metrics = list(tool_metrics.applicable(results["metrics"], runs))
    warnings += [gap for metric in metrics for each in combinations for gap in gaps_in(metric, [each])]
    rows = [make_row(metric, each, baseline_of(results, each)) for metric in metrics for each in combinations if applies(metric, each)]
    return {**results, "metrics": metrics, "alpha": stats.ALPHA, "rows": rows,
            "warnings": [*warnings, *warnings_about(results), *judge(rows, stats.ALPHA)]}


def pair_up(before, after, key):
    """Returns the pairs with equal keys, and the entries without a partner."""
    pairs = [(old, new) for old in before for new in after if old[key] == new[key]]
    return pairs, [each for each in before + after if all(each[key] != old[key] for old, _ in pairs)]


def choose_metrics(before, after, choices):
    """Returns the pairs of metrics to compare, and the metrics that only one side has. `choices` are NAME[:lower|:higher]."""
    stated = {}
    for choice in choices:
        if not (found := re.fullmatch(NAME, choice)):
            raise UsageError(f"--metric: invalid value '{choice}': expected NAME, NAME:lower or NAME:higher")
        stated[found[1]] = found[2]
    sides = [[metric for metric in side["metrics"] + CPU_TIMES if metric["name"] in stated] if stated else side["metrics"]
             for side in (before, after)]
    for name in stated.keys() - {metric["name"] for side in sides for metric in side}:
        raise UsageError(f"--metric: metric '{name}' not found in the results")
    pairs, singles = pair_up(*sides, "name")
    chosen = []
    for old, new in pairs:
        directions = {old["better"], new["better"]} - {None}
        if len(directions) > 1 and not stated.get(new["name"]):
            raise UsageError(f"the benchmarks disagree on whether higher or lower is better for '{new['name']}'. "
                             f"Pass --metric {new['name']}:higher or {new['name']}:lower")
        metric = {**new, "better": stated.get(new["name"]) or next(iter(directions), None)}
        if stated:
            metric.pop("noisy", None)  # a metric that the user selected has to pass
        chosen.append((old, metric))
    return chosen, singles


def conditions_of(results, combination):
    """{what: value} of all that a benchmark knows about how a combination has run."""
    options = {}
    for word in (word for key in ("machine_options", "environment", "timeout") for word in combination.get(key, [])):
        name, _, value = word.partition("=")
        options.setdefault(name, []).append(value or "on")
    host = {**results["host"]}
    host["noise"] = [re.sub(r": the load average is .*", "", each) for each in host.get("noise") or []]
    return {"ferry version": results.get("version"), "--warmup": results.get("warmup"),
            "--ignore-failure": results.get("ignore_failure"), "output capture": results.get("keeps_output"),
            **{f"{disk['id']} storage": disk["storage"] for disk in combination.get("disks", [])},
            **{f"host {key.replace('_', ' ')}": value for key, value in host.items()},
            **{key.replace("_", " "): combination.get(key)
               for key in ("parameters", "image", "command", "setup", "prepare", "inputs", "guest_kernel")},
            **options, "--at": [f"{action['at_s']:g}s {action['label']}" for action in combination.get("actions", [])],
            "--keep": combination.get("kept"),
            **{f"SHA-256 of {name}": digest[:12] for name, digest in {**results["digests"], **combination["digests"]}.items()
               if name in combination["digests"] or name in combination.get("files", [])}}


def describe_condition(value):
    if isinstance(value, dict):
        value = [f"{key}={each}" for key, each in value.items()]
    return (shlex.join(map(str, value)) if isinstance(value, list) else str(value)) if value else "none"


def differences_between(before, after, pairs, metrics):
    """A sentence for each condition in which the two benchmarks differ."""
    sides = [(conditions_of(before, old), conditions_of(after, new)) for old, new in pairs]
    sides += [[{f"filter for {metric['name']}": metric.get("filter")} for metric in pair] for pair in metrics]
    return list(dict.fromkeys(f"{what} changed between benchmarks: {describe_condition(old.get(what))} → {describe_condition(new.get(what))}"
                              for old, new in sides for what in {**old, **new} if (old.get(what) or None) != (new.get(what) or None)))


def compare(before, after, choices, alpha):
    """`choices` are the values of --metric; none: all metrics."""
    metrics, single_metrics = choose_metrics(before, after, choices)
    pairs, singles = pair_up(before["combinations"], after["combinations"], "parameters")
    if len(singles) == 2 and not pairs:
        pairs, singles = [singles], []
    if not pairs or not metrics:
        raise Failure(f"cannot compare the benchmarks: they have no {'metrics' if pairs else 'parameter combinations'} in common")
    for _, metric in metrics:
        check_units(metric, pairs)
    rows = [make_row(metric, new, old) for _, metric in metrics for old, new in pairs if applies(metric, old) and applies(metric, new)]
    if not rows:
        raise Failure("cannot compare the benchmarks: no combination has the same metric in both")
    gaps = [gap for _, metric in metrics for pair in pairs for gap in gaps_in(metric, pair)]
    missing = [*(metric["name"] for metric in single_metrics), *map(label_of, singles)]
    warnings = [*(f"{name} appears in only one of the benchmarks" for name in missing), *differences_between(before, after, pairs, metrics),
                *gaps, *warnings_about(before, "before: "), *warnings_about(after, "after: "), *judge(rows, alpha)]
    is_complete = not missing and not gaps and not any("error" in run for pair in pairs for side in pair for run in side["runs"])
    # A command is fast if it gives up early, or leaves its work to the background.
    is_complete &= all(statuses_of(old) == statuses_of(new) and (left_running_of(old) or not left_running_of(new)) for old, new in pairs)
    # The same goes for a command that loses a worker to the OOM killer.
    is_complete &= all(kernel_event_kinds(new) <= kernel_event_kinds(old) for old, new in pairs)
    compared = [metric for _, metric in metrics if any(row["metric"] == metric["name"] for row in rows)]
    return {"kind": "comparison", "format": FORMAT, "alpha": alpha, "metrics": compared, "rows": rows,
            "warnings": warnings, "is_complete": is_complete}
