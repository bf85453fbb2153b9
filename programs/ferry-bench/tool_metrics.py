"""The ready-made metrics of --metrics, which are defined by the files in tools/ (see docs/internals/measuring.md)."""

import configparser
import json
import re
from pathlib import Path

import metrics
from errors import Failure, UsageError

DIRECTORY = Path(__file__).with_name("tools")
RESULTS_LIMIT = 100


def load(tool):
    """Returns the file's [tool] section, and its other sections by metric name."""
    known = sorted(path.stem for path in DIRECTORY.glob("*.ini"))
    if tool not in known:
        raise UsageError(f"cannot use --metrics '{tool}': choose from {', '.join(known)}, or define your own with --metric NAME=FILTER")
    file = configparser.ConfigParser(interpolation=None)
    file.read(DIRECTORY / f"{tool}.ini", encoding="utf-8")
    return file["tool"], {name: file[name] for name in file.sections() if name != "tool"}


def parse(texts):
    """Returns every metric that the values of --metrics can produce. With several tools, each name starts with its tool's."""
    tools = dict.fromkeys(tool for text in texts for tool in text.split(","))
    if tools:
        metrics.require_jq("metrics")
    return [{"name": f"{tool}_{name}" if len(tools) > 1 else name, "tool": tool, **section}
            for tool in tools for name, section in load(tool)[1].items()]


def suffixes_of(results):
    """Several results are distinguished by name, or by position if their names are missing or ambiguous."""
    if len(results) == 1:
        return [""]
    names = [re.sub(r"[^\w-]+", "_", str(result["name"] or ""))[:40] for result in results]
    if not all(names) or len(set(names)) < len(names):
        names = range(1, len(names) + 1)
    return [f".{name}" for name in names]


def read_tool(tool, wanted, text):
    header, _ = load(tool)
    filters = ", ".join(f"[{metric['filter']}][0]" for metric in wanted)
    helpers = (DIRECTORY / "common.jq").read_text(encoding="utf-8") + header.get("definitions", "")
    process = metrics.jq(f"{helpers} [({header['results']}) | {{name, values: [{filters}]}}]", json.dumps(metrics.split_output(text)))
    problem = f"cannot read --metrics {tool} from the command's output"
    if process.returncode:
        raise Failure(f"{problem}: {re.sub(r'^jq: error .*?: ', '', process.stderr.strip())[:200]}")
    results = json.loads(process.stdout)
    if not results:
        raise Failure(f"{problem}: expected {header['expects']} on standard output")
    if len(results) > RESULTS_LIMIT:
        raise Failure(f"{problem}: it contains more than {RESULTS_LIMIT} results")
    values = {metric["name"] + suffix: value for result, suffix in zip(results, suffixes_of(results))
              for metric, value in zip(wanted, result["values"]) if value is not None}
    if not all(map(metrics.is_number, values.values())):
        raise Failure(f"{problem}: a value isn't a number")
    return values


def tools_of(planned):
    return list(dict.fromkeys(metric["tool"] for metric in planned if "tool" in metric))


def read_values(planned, streams):
    """Returns {name: value} for the ready-made metrics that apply to a run. Raises Failure if its output isn't recognized."""
    values = {}
    for tool in tools_of(planned):
        values.update(read_tool(tool, [metric for metric in planned if metric.get("tool") == tool], streams.read("stdout")))
    return values


def applicable(planned, runs):
    """Replaces each ready-made metric with the variants that the runs reported, if any."""
    own = {metric["name"] for metric in planned if "tool" not in metric}
    reported = dict.fromkeys(name for run in runs for name in run.get("values", {}) if name not in own)
    for metric in planned:
        if "tool" in metric:
            yield from ({**metric, "name": name} for name in reported if name.partition(".")[0] == metric["name"])
        else:
            yield metric
