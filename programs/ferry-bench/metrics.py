"""Reads the numbers of --metric and --series from a command's output."""

import json
import re
import shutil
import subprocess

from errors import Failure, UsageError
from files import read_text

# What the guest measures of each command. `key` is the member of the run's report.
TIME = {"name": "time", "better": "lower", "unit": "s", "key": "elapsed_s"}
CPU_TIMES = [{"name": f"{kind}_time", "better": "lower", "unit": "s", "key": f"{kind}_s"} for kind in ("user", "system")]
NAME = r"(\w[\w.-]*)(?::(lower|higher))?"
JQ_SECONDS = 120
JQ_COMPILE_ERROR = 3


def is_number(value):
    """gnuplot can't scale an axis for more extreme values."""
    return type(value) in (int, float) and (value == 0 or 1e-100 < abs(value) < 1e100)


def pattern_of(text):
    return re.compile(text[1:-1], re.M) if len(text) > 2 and text[0] == text[-1] == "/" else None


def jq(text, output):
    try:
        return subprocess.run(["jq", "-c", f" {text}"], input=output, capture_output=True, text=True, errors="replace",
                              timeout=JQ_SECONDS, check=False)
    except subprocess.TimeoutExpired:
        raise Failure(f"jq needs more than {JQ_SECONDS} s for the filter {text}") from None


def parse(option, text):
    """Checks the value of the option "metric" or "series". Only the user says what is better: a name doesn't show that."""
    found = re.fullmatch(NAME + "=(.+)", text, re.S)
    if not found:
        raise UsageError(f"--{option}: '{text}' is not NAME=FILTER, such as iops=.jobs[0].read.iops or 'tps=/tps = ([0-9.]+)/'")
    name, better, source = found.groups()
    try:
        pattern = pattern_of(source)
    except re.error as why:
        raise UsageError(f"--{option} {name}: {why}") from None
    if pattern and pattern.groups != (1 if option == "metric" else 2):
        raise UsageError(f"--{option} {name}: put " + ("the number in one pair" if option == "metric" else
                                                      "the seconds and the value in two pairs") + " of parentheses")
    if not pattern and not shutil.which("jq"):
        raise Failure(f"--{option} needs jq (Debian: apt-get install jq)")
    if not pattern and (trial := jq(source, "")).returncode == JQ_COMPILE_ERROR:
        raise UsageError(f"--{option} {name}: {trial.stderr.splitlines()[0]}")
    return {"name": name, "better": better, "unit": "", "filter": source}


class Output:
    """The output of the run in `folder`. `guest` is that member of the run's report."""

    def __init__(self, folder, guest):
        self.folder, self.guest = folder, guest

    def read(self, stream):
        path = self.folder / stream
        if self.guest[f"{stream}_is_cut"]:
            raise Failure(f"the command's {stream} has more than the {path.stat().st_size >> 20} MiB that the guest can hold for a filter")
        return read_text(path)


def find_all(metric, streams):
    """Everything that the filter finds in the Output `streams`."""
    output = streams.read("stdout")
    try:
        if pattern := pattern_of(metric["filter"]):
            matches = pattern.findall(output) or pattern.findall(streams.read("stderr"))
            return [float(match) if pattern.groups == 1 else list(map(float, match)) for match in matches]
        result = jq(metric["filter"], output)
        # Programs such as fio print notes before their JSON.
        if result.returncode and (start := re.search(r"^\{", output, re.M)):
            result = jq(metric["filter"], output[start.start():])
        if result.returncode:
            raise ValueError(result.stderr.strip()[:200])
        return [json.loads(line) for line in result.stdout.split("\n") if line not in ("", "null")]
    except (ValueError, RecursionError) as why:
        raise Failure(f"reading {metric['name']} from the command's output: {why}") from None


def read_value(metric, streams):
    found = find_all(metric, streams)
    if len(found) != 1 or not is_number(found[0]):
        raise Failure(f"--metric {metric['name']} must find one number in the command's output, but finds "
                      + (json.dumps(found)[1:-1][:60] or "nothing"))
    return found[0]


def is_point(value):
    return isinstance(value, list) and len(value) == 2 and all(map(is_number, value))


def read_series(series, streams):
    found = find_all(series, streams)
    if len(found) == 1 and isinstance(found[0], list) and not is_point(found[0]):
        found = found[0]
    if not found or not all(map(is_point, found)):
        raise Failure(f"--series {series['name']} must find pairs of [seconds, value] in the command's output")
    return sorted(found)
