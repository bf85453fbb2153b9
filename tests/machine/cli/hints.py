#!/usr/bin/env python3
# test: quick
"""Every alias works, every hint is shown, and ferry accepts whatever a hint recommends. Prints TAP."""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
SOURCE = (ROOT / "programs/ferry/text/other_names.c").read_text()
# The machine and the image don't exist, so a correct command line passes the parser and then fails with a status other than 2.
VALUES = {"NAME": "nobody", "IMAGE": "missing", "COMMAND": "true", "SIZE": "1G", "N": "2", "ID": "disk1", "FILE": "file", "DIR": ".",
          "PATH": "srv", "NETWORK": "user", "PERCENT": "50%", "RULE": "tcp:22"}
INCOMPLETE = ("set NAME", "cluster store")
failed = False


def ferry(line):
    line = re.sub(r"[A-Z]+", lambda word: VALUES[word[0]], line)
    return subprocess.run([ROOT / "build/ferry", *line.split()], stdin=subprocess.DEVNULL, capture_output=True, text=True,
                          timeout=60, check=False)


def report(what, passed, result):
    global failed
    failed |= not passed
    print(f"ok - {what}" if passed else f"not ok - {what}\n# status {result.returncode}: {result.stderr!r}")


def table(name):
    rows = re.findall(r'\{"([^"]+)",\s*"([^"]+)"', SOURCE.split(f" {name}[] = ")[1].split("{0}")[0])
    assert rows, name
    return rows


def check_advice(message):
    for line in re.findall(r"`ferry ([^`]+)`", message):
        result = ferry(f"{line} --help" if line in INCOMPLETE else line)
        report(f"ferry accepts `{line}`", result.returncode in (0, 1, 125), result)


def check_aliases():
    for typed, replacement in table("command_aliases"):
        group = {"ls": "vm ", "show": "vm ", "hosts": "cluster "}.get(replacement, "")
        group = "image " if typed == "delete" else group
        result = ferry(f"{group}{typed} --help")
        report(f"{group}{typed} means {replacement}", result.stdout.startswith(f"Usage: ferry {group}{replacement} "), result)


def check_commands():
    rows = table("command_hints") + table("removed_commands")
    for typed, hint in rows + [(f"vm {typed}", hint) for typed, hint in rows if typed.startswith(("device", "cpu"))]:
        for line in (typed, f"{typed} NAME", f"{typed} --help", f"help {typed}"):
            result = ferry(line)
            report(f"`{line}` fails with its hint", result.returncode == 2 and hint in result.stderr and result.stderr.count("\n") == 1, result)
        check_advice(result.stderr)


def check_options():
    for option, hint in table("other_machine_options"):
        for command in ("run IMAGE", "create IMAGE", "set NAME", "vm create NAME", "vm set NAME"):
            result = ferry(f"{command} {option}")
            report(f"{command} rejects {option}", result.returncode == 2 and (hint in result.stderr or command != "run IMAGE"), result)
            check_advice(result.stderr.partition(" (see ")[0])
            for advice in re.findall(r": use (--\S+ \S+)", result.stderr):
                result = ferry(f"{command} {advice} --help")
                report(f"but accepts {advice}", result.returncode == 0, result)


with tempfile.TemporaryDirectory() as work:
    os.chdir(work)
    os.environ.update({f"FERRY_{name}_DIR": f"{work}/{name}" for name in ("RUNTIME", "DATA", "IMAGE")})
    os.environ.pop("FERRY_CLUSTER", None)
    check_aliases()
    check_commands()
    check_options()
sys.exit(failed)
