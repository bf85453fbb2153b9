"""One measurement: a new clone, the command, and the actions of --at."""

import datetime
import os
import threading
import time
from pathlib import PurePath

import metrics
import tool_metrics
from errors import Failure
from files import make_directory, open_resolved, read_text
from machines import end_process, last_words, measure_option
from results import describe_kernel_event, read_report

OUTCOMES = {"crash": "the guest crashed", "timeout": "the command timed out", "interrupted": "the command was interrupted"}
POINTS_LIMIT = 600


class Action(threading.Timer):
    def __init__(self, machines, name, action):
        super().__init__(action["at_s"], self.act)
        self.daemon, self.machines, self.machine, self.label = True, machines, name, action["label"]
        self.words = [word.replace("{machine}", name) for word in action["words"]]
        self.begin = self.end = None
        self.error = f"the command exited before --at {action['at_s']:g}s '{self.label}' was due"

    def act(self):
        self.begin = time.time()
        try:
            self.output = last_words(self.machines.call(*self.words, what=f"--at '{self.label}'")).removeprefix(self.machine).strip()
            self.error = None
        except (Failure, OSError) as why:
            self.error = str(why)
        self.end = time.time()


def execute(machines, name, combination, plan, actions, folder):
    """Returns the exit status. With --kill, the clone also ends on the target of a migration."""
    if combination["kept"]:
        make_directory(folder / "files")
    started, theirs = os.pipe()
    words = ["exec", "--kill", measure_option(plan), f"--report={folder / 'report.json'}", *combination["environment"],
             *combination["timeout"], *(f"--out={folder / 'files' / PurePath(path).name}:{path}" for path in combination["kept"]),
             f"--started-fd={theirs}", name, "--", *combination["command"]]
    with open_resolved(folder / "stdout", "wb") as stdout, open_resolved(folder / "stderr", "wb") as stderr:
        process = machines.start(words, stdout, stderr, [theirs])
    os.close(theirs)
    try:
        os.read(started, 1)
        for action in actions:
            action.start()
        process.wait()
    finally:
        os.close(started)
        for action in actions:
            action.cancel()
        end_process(process)
    for action in actions:
        action.join()
    return process.returncode


def thin_out(points):
    """Keeps the lowest and the highest of neighbouring points, so that a plot loses no spike."""
    size = -(-2 * len(points) // POINTS_LIMIT)
    groups = [points[i:i + size] for i in range(0, len(points), size)]
    return sorted({tuple(pick(group, key=lambda point: point[1])) for group in groups for pick in (min, max)})


def find_failure(plan, status, report):
    """Why the run doesn't count, or None. `status` is that of `ferry exec`."""
    outcome, guest = report.get("outcome"), report.get("guest", {})
    if outcome == "signal":
        return f"the command was killed by signal {guest['signal']}"
    if outcome != "exit" or status != guest["exit_status"]:
        return OUTCOMES.get(outcome, "ferry failed to run the command")
    if status and not plan["ignore_failure"]:
        return f"the command exited with status {status}"
    if plan["fail_on_kernel_event"] and report.get("kernel_events"):
        return describe_kernel_event(report["kernel_events"][0])
    return None


def evaluate(plan, status, actions, folder):
    report = read_report(folder)
    if failure := find_failure(plan, status, report):
        if any(event["kind"] == "out-of-memory" for event in report.get("kernel_events", [])):
            failure += " (the guest ran out of memory, so try a larger --memory)"
        raise Failure(": ".join(filter(None, [failure, last_words(read_text(folder / "stderr"))])))
    started = datetime.datetime.fromisoformat(report["started"].replace("Z", "+00:00")).timestamp()
    for action in actions:
        if action.error and action.begin and action.end > started + report["elapsed_s"]:
            raise Failure(f"the command exited before --at '{action.label}' finished. Use a longer-running command")
        if action.error:
            raise Failure(action.error)
    output = metrics.Output(folder, report["guest"])
    values = {metric["name"]: metrics.read_value(metric, output) if "filter" in metric else report["guest"][metric["key"]]
              for metric in plan["metrics"] + metrics.CPU_TIMES if "tool" not in metric}
    return {"values": {**tool_metrics.read_values(plan["metrics"], output), **values}, "units": output.units,
            "series": {series["name"]: thin_out(metrics.read_series(series, output)) for series in plan["series"]},
            "events": [{"label": action.label, "begin_s": max(0, action.begin - started), "end_s": action.end - started,
                        "output": action.output} for action in actions],
            "left_running": report["guest"]["left_running"], "started": report["started"], "totals": report["totals"]}


def measure(machines, template, combination, plan, folder):
    """Returns the run's record, which has "error" or "values"."""
    name = machines.clone(template)
    actions = [Action(machines, name, action) for action in combination["actions"]]
    status = None
    try:
        machines.run_scripts(name, combination, "prepare")
        status = execute(machines, name, combination, plan, actions, folder)
        record = evaluate(plan, status, actions, folder)
    except Failure as why:
        record = {"error": str(why)}
    finally:
        machines.remove(name)
    return {"exit_status": status, "kernel_events": read_report(folder).get("kernel_events", []), **record}
