#!/usr/bin/env python3
# test: check background
"""check.py [METRICS]: the alert rules and the dashboard in packaging/share/ are right. Prints TAP.

Without an argument promtool (Debian: prometheus) checks the rules, plays tests/repo/*alerts.yml, and parses each query
of the dashboard. With a file of metrics, as a real ferryd has sent them, each metric that the rules and the dashboard
name must be in it, with the labels that they use.
"""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
RULES = ROOT / "packaging/share/prometheus/ferry.rules.yml"
DASHBOARD = ROOT / "packaging/share/grafana/ferry.json"
SAMPLE = re.compile(r"^(\w+)(?:\{(.*)\})? \S+$")
# What a query may name beside metrics and their labels: labels that Prometheus adds.
ADDED = {"instance"}


def report(good, what, notes=""):
    for line in notes.splitlines():
        print(f"# {line}")
    print(f"{'ok' if good else 'not ok'} - {what}")


def queries():
    """Those of the dashboard."""
    return [target["expr"] for panel in json.loads(DASHBOARD.read_text())["panels"] for target in panel["targets"]]


def check_names(text):
    labels = {}
    for line in text.splitlines():
        if match := SAMPLE.match(line):
            labels.setdefault(match[1], set()).update(re.findall(r"(\w+)=\"", match[2] or ""))
        elif line.startswith("# TYPE "):  # some metrics, such as those of replicas, have no samples until a feature is used
            labels.setdefault(line.split()[2], set())
    used = RULES.read_text() + "\n".join(queries())
    missing = set(re.findall(r"\bferry_\w+", used)) - set(labels)
    report(not missing, "ferryd has each metric that the rules and the dashboard name", "\n".join(sorted(missing)))
    known = set().union(ADDED, *labels.values())
    wrong = {label for group in re.findall(r"\bby \(([^)]*)\)", used) for label in re.split(r",\s*", group)} - known
    report(not wrong, "and each label", "\n".join(sorted(wrong)))


def run(*command):
    result = subprocess.run(command, cwd=ROOT / "tests/repo", capture_output=True, text=True, check=False)
    return result.returncode == 0, result.stdout + result.stderr


def check_with_promtool():
    found = subprocess.run([ROOT / "scripts/debian-package", "prometheus"], capture_output=True, text=True, check=False)
    if found.returncode:
        print("ok - the rules and the dashboard # SKIP promtool (Debian: prometheus) can't be downloaded")
        return
    promtool = found.stdout.strip() + "/usr/bin/promtool"
    good, notes = run(promtool, "check", "rules", RULES)
    report(good, "the alert rules are valid", "" if good else notes)
    good, notes = run(promtool, "test", "rules", "alerts.yml", "slow_alerts.yml")
    report(good, "alerts fire when they should, and not otherwise", "" if good else notes)
    with tempfile.NamedTemporaryFile("w", suffix=".yml") as file:  # JSON is YAML, too
        rules = [{"record": f"query:{number}", "expr": query} for number, query in enumerate(queries())]
        json.dump({"groups": [{"name": "dashboard", "rules": rules}]}, file)
        file.flush()
        good, notes = run(promtool, "check", "rules", file.name)
    report(good, "the queries of the dashboard are valid", "" if good else notes)


if len(sys.argv) > 1:
    check_names(Path(sys.argv[1]).read_text())
else:
    check_with_promtool()
