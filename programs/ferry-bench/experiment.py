"""Carries out a plan in a directory. Each finished step is on the disk, so an interrupted benchmark can continue."""

import fcntl
import json
import os
import shlex
import statistics
import sys
import time

import inputs
import one_run
import results
from errors import Failure, UsageError
from files import make_directory, open_resolved, read_text, remove, write_whole
from machines import Machines
from measuring.rounds import interleave
from tables import label_of, printable

OWN_FILES = ("results.json", "report.html", "summary.csv", "runs.csv", "runs")


def show_progress(text, stays=False):
    """A terminal gets one line that changes."""
    text = printable(text)
    if sys.stderr.isatty():
        width = os.get_terminal_size(sys.stderr.fileno()).columns or 80
        print("\r\033[K" + (text + "\n" if stays else text[:width - 1]), end="", file=sys.stderr, flush=True)
    elif text:
        print(text, file=sys.stderr, flush=True)


def remaining_time(durations, pending):
    """`durations` has the seconds of each combination's runs so far."""
    if not durations:
        return ""
    means = {index: statistics.fmean(seconds) for index, seconds in durations.items()}
    usual = statistics.fmean(means.values())
    minutes, seconds = divmod(round(sum(means.get(index, usual) for _, index in pending)), 60)
    return f", {minutes}:{seconds:02} left"


class Experiment:
    def __init__(self, request, plan, directory):
        self.request, self.plan, self.directory = request, plan, directory
        make_directory(directory)
        try:
            fcntl.flock(os.open(directory, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failure(f"another benchmark is writing to '{directory}'") from None
        self.state = self.read_state()
        self.machines = Machines(request["ferry"], f"bench-{self.state['id']:06x}-", self.directory, show_progress)
        self.templates = [self.machines.template_name(each, plan["warmup"]) for each in plan["combinations"]]
        if request["overwrite"] or "plan" not in self.state:
            self.begin()
        elif changes := inputs.changes_since(self.request["ferry"], self.state, plan):
            raise UsageError(f"cannot resume the benchmark in '{directory}': {', '.join(changes)} changed since the earlier runs. "
                             "Use a different --out, or pass --overwrite to start over")
        elif self.state["finished_runs"] >= request["runs"] and not self.is_new_report():
            raise UsageError(f"'{directory}' already contains a finished benchmark. "
                             "Pass --overwrite to start over, increase --runs to add to it, or use a different --out")

    def is_new_report(self):
        """The same runs can be compared with another baseline."""
        return "baseline" in self.request and self.state["finished_runs"] == self.request["runs"]

    def read_state(self):
        path = self.directory / "state.json"
        if path.exists():
            return results.read_document(path, "state")
        for name in OWN_FILES:
            if os.path.lexists(self.directory / name):
                raise UsageError(f"'{self.directory / name}' already exists and wasn't created by `ferry bench`. Use a different --out")
        return {"id": int(os.urandom(3).hex(), 16)}

    def save_state(self, **changes):
        self.state.update(changes)
        write_whole(self.directory / "state.json", json.dumps(self.state, indent=1))

    def begin(self):
        """Until the first run, the state has no plan. So a command with a mistake can be corrected without --overwrite."""
        self.state = {"kind": "state", "format": results.FORMAT, "id": self.state["id"], "templates": {}, "finished_runs": 0}
        self.save_state()
        for name in OWN_FILES:
            remove(self.directory / name)

    def folder_of(self, number, index):
        return self.directory / f"runs/{index + 1}.{number + 1}"

    def make_templates(self, indexes):
        existing, _ = self.machines.clean_up(keep=self.state["templates"])
        # The digests outlast their templates, so that a refused command is refused again.
        earlier = {key: value for each in self.state["templates"].values() for key, value in each["digests"].items()}
        earlier.update(self.state.get("digests", {}))
        self.save_state(digests=earlier,
                        templates={name: each for name, each in self.state["templates"].items()
                                   if name in existing or name not in [self.templates[index] for index in indexes]})
        for index in indexes:
            name, combination = self.templates[index], self.plan["combinations"][index]
            if name in self.state["templates"]:
                continue
            made = self.machines.make_template(name, label_of(combination), combination, self.plan)
            image = combination["image"]
            if image in earlier and made["digests"].get(image, earlier[image]) != earlier[image]:
                raise Failure(f"cannot resume the benchmark: image '{image}' has changed since the earlier runs. Pass --overwrite to start over")
            self.save_state(templates={**self.state["templates"], name: made})

    def measure(self, number, index):
        folder, combination = self.folder_of(number, index), self.plan["combinations"][index]
        remove(folder)
        make_directory(folder)
        record = one_run.measure(self.machines, self.templates[index], combination, self.plan, folder)
        write_whole(folder / "run.json", json.dumps({"round": number + 1, "folder": f"runs/{folder.name}", **record}))
        for name in ("stdout", "stderr") * (self.request["show-output"] and record["exit_status"] is not None):
            with open_resolved(folder / name, "r") as output:
                for line in output:
                    show_progress(line.rstrip().expandtabs(), stays=True)
        if "error" in record:
            show_progress(f"run {number + 1} of {label_of(combination)} failed: {record['error']}", stays=True)

    def run(self):
        schedule = list(interleave(range(len(self.templates)), self.request["runs"]))
        pending = [turn for turn in schedule if not (self.folder_of(*turn) / "run.json").exists()]
        self.make_templates(sorted({index for _, index in pending}))
        self.save_state(plan=self.plan, inputs=inputs.fingerprints(self.request["ferry"], self.plan, self.state["id"]))
        durations = {}
        for position, (number, index) in enumerate(pending):
            show_progress(f"run {len(schedule) - len(pending) + position + 1} of {len(schedule)}"
                          f"{remaining_time(durations, pending[position:])}: {label_of(self.plan['combinations'][index])}")
            begin = time.monotonic()
            self.measure(number, index)
            durations.setdefault(index, []).append(time.monotonic() - begin)

    def end(self, may_continue):
        """The templates stay for a benchmark that may continue, so that its other runs start from the same memory."""
        may_continue &= "plan" in self.state
        machines, images = self.machines.clean_up(keep=self.state["templates"] if may_continue else ())
        show_progress("")
        if may_continue:
            show_progress(f"To resume, rerun the command with --out {shlex.quote(str(self.directory))}", stays=True)
        commands = [f"ferry {command} {' '.join(names)}" for command, names in (("rm --yes", machines), ("image rm", images)) if names]
        if commands:
            show_progress(f"To remove the benchmark's templates, run: {'; '.join(commands)}", stays=True)

    def collect(self, baseline):
        """Returns the contents of results.json."""
        combinations, report = [], {}
        for index, combination in enumerate(self.plan["combinations"]):
            folders = [self.folder_of(number, index) for number in range(self.request["runs"])]
            own = next(filter(None, map(results.read_report, folders)), {})
            report = report or own
            combinations.append({**combination, **self.state["templates"][self.templates[index]], "machine": own.get("machine"),
                                 "disks": inputs.describe_disks(self.request["ferry"], combination, own.get("machine") or {}),
                                 "runs": [json.loads(read_text(folder / "run.json")) for folder in folders]})
        title = shlex.join(self.request.get("command", [])) or " vs ".join(self.request["arguments"][1:])
        return results.analyse({**self.plan, "kind": "results", "format": results.FORMAT, "combinations": combinations,
                                "baseline": baseline, "title": title, "command_line": shlex.join(["ferry", *self.request["line"]]),
                                "version": report.get("version", ""), "started": report.get("started", ""), "host": report.get("host", {})})
