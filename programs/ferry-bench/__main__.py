"""`ferry bench` and `ferry bench compare`. The only argument is a descriptor, with the JSON that programs/ferry/bench.c makes of the options."""

import json
import os
import re
import shutil
import signal
import sys
import time
from pathlib import Path

import inputs
import page
import plan
import regression
import results
import tables
from errors import Failure, Interrupted, UsageError
from experiment import Experiment
from files import open_resolved, write_whole

END_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def on_signal(number, _frame):
    """Further signals would interrupt the clean-up. timeout(1), for one, sends two."""
    for each in END_SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    raise Interrupted(number)


def check_needs(request, draws, directory=None):
    """Before hours of measuring."""
    if draws and not shutil.which("gnuplot"):
        raise Failure("gnuplot is required to draw the plots. To install it on Debian, run: apt-get install gnuplot-nox")
    for option in (key for key in request if key.startswith("export-")):
        path = Path(plan.last(request, option))
        if str(path) == "-":
            continue
        if path.is_dir() or not (path.parent == directory or os.access(path if path.exists() else path.parent, os.W_OK)):
            raise UsageError(f"--{option}: cannot write to '{path}'")


def publish(request, document, exports):
    """`exports` has a function for each option --export-NAME."""
    for name, make in {"markdown": tables.markdown, **exports}.items():
        path = plan.last(request, f"export-{name}")
        if path == "-":  # as in hyperfine
            print(make(document))
        elif path:
            resolved = Path(request[f"resolved-export-{name}"])
            # /dev/stdout, for one, leads to a link in /proc that stands for an open file.
            with resolved.open("w") if resolved.match("/proc/*/fd/*") else open_resolved(resolved, "w") as file:
                file.write(make(document))
    width = os.get_terminal_size().columns if sys.stdout.isatty() else None
    print(json.dumps(document) if request["format"] == "json" else tables.text(document, width), flush=True)


def note_ambiguous_option(request):
    """In `ferry bench debian sort -n data`, the user probably meant -n for sort."""
    for word, following in zip(request["line"], request["line"][1:]):
        if word in request["arguments"][1:] and " " not in word and re.match(r"-\w", following):
            print(tables.printable(f"note: {following} was treated as a ferry option. To pass it to {word}, put -- before the command"),
                  file=sys.stderr)


def bench(request):
    note_ambiguous_option(request)
    directory = Path(plan.last(request, "out") or time.strftime("bench-%Y-%m-%d-%H%M%S"))
    parameters = plan.read_parameters(request)
    baseline = plan.read_baseline(request, parameters)
    planned = plan.make(request, parameters, directory)
    inputs.refuse_compared_storage(request["ferry"], planned)
    check_needs(request, True, directory)
    experiment = Experiment(request, planned, Path(request.get("resolved-out") or Path.cwd() / directory))
    try:
        experiment.run()
    except BaseException:
        experiment.end(may_continue=True)
        raise
    experiment.end(may_continue=False)
    document = experiment.collect(baseline)
    for name, make in (("results.json", json.dumps), ("summary.csv", tables.summary_csv), ("runs.csv", tables.runs_csv),
                       ("report.html", lambda document: page.of_results(document, experiment.directory))):
        write_whole(experiment.directory / name, make(document))
    publish(request, document, {"json": json.dumps, "csv": tables.summary_csv})
    experiment.save_state(finished_runs=request["runs"])
    if len(request["arguments"]) > 2 and not all(map(results.good_runs, document["combinations"])):
        print("note: each argument ran as a separate command. To run one command with arguments, put -- before it", file=sys.stderr)
    print(f"\nReport saved to {directory / 'report.html'}", file=sys.stderr)
    return int(any(row["failed"] or not row["values"] for row in document["rows"]))


def read_percent(request, option, default):
    """The sign is required, because 0.05 could mean 5% or 0.05%."""
    text = plan.last(request, option, default)
    if not re.fullmatch(r"[0-9]*\.?[0-9]+%", text):
        raise UsageError(f"--{option}: invalid value '{text}': expected a percentage, such as 3%")
    return float(text[:-1]) / 100


def compare(request):
    tolerance, alpha = read_percent(request, "fail-if-worse", "0%"), read_percent(request, "alpha", "5%")
    if not 0 < alpha < 1:
        raise UsageError("--alpha must be between 0% and 100%")
    check_needs(request, "export-html" in request)
    before, after = (results.read_results(Path(path)) for path in request["arguments"])
    comparison = results.compare(before, after, request.get("metric", []), alpha)
    if "fail-if-worse" in request:
        comparison["regression"] = regression.decide(comparison, tolerance)
    publish(request, comparison, {"html": lambda document: page.of_comparison(document, before, after, request["arguments"])})
    if "regression" not in comparison:
        return 0
    checked = {metric["name"] for metric in comparison["metrics"]}
    if request.get("metric") and (omitted := [metric["name"] for metric in after["metrics"] if metric["name"] not in checked]):
        print(tables.printable(f"note: only the metrics selected with --metric were checked (skipped: {', '.join(omitted)})"), file=sys.stderr)
    for reason in comparison["regression"]["reasons"]:
        if comparison["regression"]["answer"] == regression.PASSED:
            print(tables.printable(f"Regression check passed: {reason}"), file=sys.stderr)
        else:
            complain(request, reason)
    return regression.STATUSES[comparison["regression"]["answer"]]


def complain(request, text):
    print(tables.printable(f"ferry {request['subcommand']}: {text}"), file=sys.stderr)


def main():
    with open(int(sys.argv[1]), "rb") as file:
        file.seek(0)
        request = json.load(file)
    for number in END_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, on_signal)
    try:
        return bench(request) if request["subcommand"] == "bench" else compare(request)
    except Interrupted as interruption:
        return 128 + interruption.args[0]
    except (Failure, OSError) as why:
        complain(request, why)
        if isinstance(why, UsageError):
            return request["usage-status"]
        return Failure.status
    except Exception as why:  # Python's own status would be 1, which means "worse"
        complain(request, f"the benchmark's files may be corrupt. Python reported an unexpected error: {why!r}")
        return Failure.status


sys.exit(main())
