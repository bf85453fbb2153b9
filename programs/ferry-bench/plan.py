"""Turns the options (programs/ferry/bench.c) into a plan: what to run for each combination of parameters. Nothing is started yet."""

import decimal
import hashlib
import itertools
import json
import math
import re
import shlex
from pathlib import Path, PurePath

import metrics
import tool_metrics
from errors import UsageError

COMBINATIONS_LIMIT = 1000
COMMAND_OPTIONS = ("env", "workdir", "timeout")  # of `ferry run`, which go to `ferry exec` here
FILE_OPTIONS = ("kernel", "initrd", "user-data")
FLAG_VALUES = {"on": True, "yes": True, "true": True, "1": True, "off": False, "no": False, "false": False, "0": False}


def last(request, option, default=None):
    return request.get(option, [default])[-1]


def scan(name, *texts):
    try:
        low, high, step = map(decimal.Decimal, texts)
        if step > 0 and 0 <= (high - low) / step < COMBINATIONS_LIMIT:
            return [f"{low + i * step:f}" for i in range(int((high - low) / step) + 1)]
    except ArithmeticError:
        pass
    raise UsageError(f"--parameter-scan {name}: invalid range: MIN, MAX and the step must be numbers that produce 1 to {COMBINATIONS_LIMIT} values")


def check_unique(what, names):
    for name in names:
        if names.count(name) > 1:
            raise UsageError(f"duplicate {what} '{name}'")


def read_scripts(request):
    """{name: script} of the commands that follow the image as in hyperfine: each is one argument, for a shell."""
    scripts, names = request["arguments"][1:], request.get("command-name", [])
    if len(names) > len(scripts):
        raise UsageError("more --command-name options than commands. Usage: ferry bench IMAGE -n NAME 'COMMAND' -n NAME 'COMMAND'")
    names = names + scripts[len(names):]
    check_unique("command", names)
    return dict(zip(names, scripts))


def prepare_scripts(request, names, name):
    """As in hyperfine, each of several commands can have its own script. A single command gets all scripts."""
    scripts = request.get("prepare", [])
    if len(names) < 2 or len(scripts) < 2:
        return scripts
    if len(scripts) != len(names):
        raise UsageError(f"--prepare was specified {len(scripts)} times for {len(names)} commands. Specify it once, or once per command")
    return [scripts[names.index(name)]]


def read_baseline(request, parameters):
    """{"name": …, "value": …}: rows are compared with the row that differs only in having this value. None without parameters.
    The default is the first value of the last parameter. Numbers are plotted as curves, so parameters with names come first."""
    varied = [name for name, values in parameters.items() if len(values) > 1]
    if "baseline" not in request:
        named = [name for name in varied if numbers_of(parameters[name]) is None]
        return next(({"name": name, "value": parameters[name][0]} for name in reversed(named or varied)), None)
    name, has_value, value = last(request, "baseline").partition("=")
    if name not in varied:
        raise UsageError(f"'{name}' in --baseline isn't a parameter with multiple values (available: {', '.join(varied) or 'none'})")
    if has_value and value not in parameters[name]:
        raise UsageError(f"unknown value '{value}' for parameter '{name}' in --baseline (available: {', '.join(parameters[name])})")
    return {"name": name, "value": value if has_value else parameters[name][0]}


def numbers_of(texts):
    """The values of a parameter as numbers, or None if one of them is no number."""
    if all(re.fullmatch(r"-?[0-9]{1,18}(\.[0-9]+)?", text) for text in texts):
        return [float(text) for text in texts]
    return None


def read_parameters(request):
    """{name: values}. Several commands are the parameter "command"."""
    if "parameter-step-size" in request and "parameter-scan" not in request:
        raise UsageError("--parameter-step-size requires --parameter-scan")
    lists = [(name, [value.replace("\\,", ",") for value in re.split(r"(?<!\\),", values)])
             for name, values in request.get("parameter-list", [])]
    lists += [(name, scan(name, low, high, last(request, "parameter-step-size", "1")))
              for name, low, high in request.get("parameter-scan", [])]
    scripts = read_scripts(request)
    check_unique("parameter", [name for name, _ in lists] + ["command"] * (len(scripts) > 1))
    if math.prod(len(values) for _, values in lists) * max(1, len(scripts)) > COMBINATIONS_LIMIT:
        raise UsageError(f"too many parameter combinations (maximum: {COMBINATIONS_LIMIT})")
    for name, values in lists:
        check_unique(f"'{name}' parameter value", values)
        if not re.fullmatch(r"[\w-]+", name) or name == "machine":
            raise UsageError(f"invalid parameter name '{name}'")
        if name not in request["run-options"] and not mentions(request, name):
            raise UsageError(f"parameter '{name}' has no effect. Use {{{name}}} in the command, "
                             "or name the parameter after a machine option such as 'cpus'")
    return dict(lists + [("command", list(scripts))] * (len(scripts) > 1))


def mentions(request, parameter):
    keys = ("arguments", "options", "command", "setup", "prepare", "at", "keep")
    return f"{{{parameter}}}" in json.dumps([request.get(key) for key in keys], ensure_ascii=False)


def option_words(request, options):
    """The arguments for [(name, value)]. An empty value leaves the option out."""
    words = []
    for name, value in options:
        if request["run-options"][name]:
            words += [f"--{name}={value}"] * bool(value)
        elif value in FLAG_VALUES:
            words += [f"--{name}"] * FLAG_VALUES[value]
        else:
            raise UsageError(f"invalid value '{value}' for flag --{name}: expected on or off")
    return words


def read_action(seconds, text):
    try:
        words = shlex.split(text)
    except ValueError as why:
        raise UsageError(f"--at: cannot parse '{text}': {why}") from None
    return {"at_s": seconds, "label": text, "words": words if "{machine}" in text else [words[0], "{machine}", *words[1:]]}


def combine(request, values):
    def fill(text):
        return re.sub(r"\{([\w-]+)\}", lambda found: values.get(found[1], found[0]), text)

    options = [(name, fill(value)) for name, value in request.get("options", [])]
    # As in -L kernel old,new --kernel '{kernel}/vmlinuz', the user may place an option's own parameter.
    placed = {name for name, value in request.get("options", []) if f"{{{name}}}" in value}
    options += [(name, value) for name, value in values.items() if name in request["run-options"] and name not in placed]
    scripts = read_scripts(request)
    script = scripts[values["command"]] if len(scripts) > 1 else next(iter(scripts.values()), None)
    command = [fill(word) for word in request.get("command", ["sh", "-c", script])]
    program = command[0] if script is None else command[2].partition(" ")[0]
    kept = [fill(path) for path in request.get("keep", [])]
    for path in kept:
        if ":" in path or PurePath(path).name in ("", ".."):
            raise UsageError(f"--keep: invalid path '{path}': expected a file or directory in the guest, without colons")
    check_unique("--keep file name", [PurePath(path).name for path in kept])
    if program.startswith("./") and ":" not in program and "workdir" not in dict(options) and Path(program).is_file():
        options.insert(0, ("in", program))  # as `ferry run` does
    # A kernel without the pvpanic driver would hang after a panic. A reset fails the run.
    if dict(options).get("kernel"):
        options.insert(0, ("append", "panic=-1"))
    # Memory that the template has never touched would cause page faults, too.
    if not {"prealloc", "balloon"} & dict(options).keys():
        options.append(("prealloc", "on"))
    # Spare CPU slots would change the guest's per-CPU data and the mapping of its disk queues.
    resizing = [option for option in options if option[0] in ("resizable", "max-cpus", "max-memory")]
    if "fixed-size" not in dict(options) and not option_words(request, resizing):
        options.append(("fixed-size", "on"))
    return {"parameters": values, "image": fill(request["arguments"][0]),
            "machine_options": option_words(request, [o for o in options if o[0] not in (*COMMAND_OPTIONS, "in")]),
            "environment": option_words(request, [o for o in options if o[0] in ("env", "workdir", "user")]),
            "timeout": option_words(request, [o for o in options if o[0] == "timeout"]),
            "inputs": [value for name, value in options if name == "in" and value],
            "files": [value.rsplit(":", 1)[0] if name == "in" else value for name, value in options
                      if name in (*FILE_OPTIONS, "in") and value],
            "setup": [fill(text) for text in request.get("setup", [])],
            "prepare": [fill(text) for text in prepare_scripts(request, list(scripts), values.get("command"))],
            "command": command, "kept": kept,
            "actions": [read_action(seconds, fill(text)) for seconds, text in request.get("at", []) if fill(text).strip()]}


def digest(path, results):
    """The SHA-256 of a file, or of the names and digests of the files in a directory, except those in `results`."""
    total = hashlib.sha256()
    if path.is_dir():
        for file in sorted(filter(Path.is_file, path.rglob("*"))):
            if results not in file.resolve().parents:
                total.update(bytes(file.relative_to(path)) + b"\0" + digest(file, results).encode())
    elif path.is_file():
        with path.open("rb") as file:
            while block := file.read(1 << 20):
                total.update(block)
    else:
        raise UsageError(f"file '{path}' not found")
    return total.hexdigest()


def make(request, parameters, directory):
    """An interrupted benchmark continues only with an equal plan."""
    combinations = [combine(request, dict(zip(parameters, values))) for values in itertools.product(*parameters.values())]
    measured = [*(metrics.parse("metric", text) for text in request.get("metric", [])),
                *tool_metrics.parse(request.get("metrics", [])), metrics.TIME]
    series = [metrics.parse("series", text) for text in request.get("series", [])]
    check_unique("metric", [metric["name"] for metric in measured + metrics.CPU_TIMES])
    check_unique("series", [each["name"] for each in series])
    files = sorted({file for combination in combinations for file in combination["files"]})
    return {"combinations": combinations, "metrics": measured, "series": series, "warmup": request["warmup"],
            "keeps_output": any(option in request for option in ("metric", "metrics", "series")) or request["show-output"],
            "ignore_failure": request["ignore-failure"], "fail_on_kernel_event": request["fail-on-kernel-event"],
            "digests": {file: digest(Path(file), directory.resolve()) for file in files}}
