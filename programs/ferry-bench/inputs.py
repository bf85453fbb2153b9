"""What a benchmark takes from the host without a copy in its plan: the values of variables, and the files and storage of disks."""

import functools
import hashlib
import json
import os
import re
import stat
import subprocess
from pathlib import Path

from errors import UsageError

HASH_ROUNDS = 200_000  # so that guessing a secret from its fingerprint is slow
SERVED = re.compile(r"(nbd[a-z+]*://|rbd:)")
PLAN_NAMES = {"machine_options": "the machine options", "environment": "--env, --workdir or --user", "kept": "--keep",
              "actions": "--at", "inputs": "--in", "files": "the input files", "keeps_output": "--show-output",
              "ignore_failure": "--ignore-failure", "fail_on_kernel_event": "--fail-on-kernel-event"}


def values_of(combination, key, option):
    return [word.partition("=")[2] for word in combination[key] if word.startswith(f"--{option}=")]


# ---- disks ----

@functools.cache
def parse_disk(ferry, text):
    parsed = subprocess.run([ferry, "bench", "--parse-disk", text], capture_output=True, text=True, check=False)
    if parsed.returncode:
        raise UsageError(f"--disk: {parsed.stderr.strip().removeprefix('ferry bench: ')}")
    return json.loads(parsed.stdout)


def named_disks(ferry, combination):
    """The configuration of each --disk, as `ferry inspect` would print it. `ferry` is the program's path."""
    return [parse_disk(ferry, text) for text in values_of(combination, "machine_options", "disk")]


@functools.cache
def storage_of(path):
    """A text that names the storage on which a disk lies, or on which it would be created."""
    if SERVED.match(path):
        return path
    existing = next(each for each in (Path(path).resolve(), *Path(path).resolve().parents) if each.exists())
    if stat.S_ISBLK(existing.stat().st_mode):
        return f"the block device {existing}"
    try:
        found = subprocess.run(["findmnt", "--json", "--output=SOURCE,FSTYPE,TARGET", "--target", existing], capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return f"the file system at {next(filter(os.path.ismount, (existing, *existing.parents)))}"
    return "{source} ({fstype} at {target})".format_map(json.loads(found.stdout)["filesystems"][-1])


def refuse_compared_storage(ferry, plan):
    """Each run writes to a raw copy of the disk, in the data directory. So parameters can't compare places or formats."""
    kinds = [[(storage_of(disk["path"]), disk.get("format")) for disk in named_disks(ferry, combination) if not disk["read_only"]]
             for combination in plan["combinations"]]
    for position in range(max(map(len, kinds))):
        if len({each[position] for each in kinds if position < len(each)}) > 1:
            raise UsageError("cannot compare storage locations or formats for a writable disk, because every run uses a raw copy in "
                             "ferry's data directory. To compare reads, append ',ro' to the --disk value. To compare writes, run a separate "
                             "benchmark for each location (set with FERRY_DATA_DIR), then use `ferry bench compare`")


def describe_disks(ferry, combination, machine):
    """The disks that the runs have really used. `machine` is the description in a run's report, or {}."""
    named = [disk["path"] for disk in named_disks(ferry, combination) if not disk["read_only"]]
    disks = [{"id": disk["id"], "cache": disk["cache"], "read_only": disk.get("read_only", False), "storage": storage_of(disk["path"]),
              "is_served": bool(SERVED.match(disk["path"])) or disk.get("format") == "qcow2"}
             for disk in machine.get("disks", []) if not disk["path"].endswith("/seed.iso")]
    # The user's disks come after those of the image.
    for disk, path in zip(reversed([disk for disk in disks if not disk["read_only"]]), reversed(named)):
        disk.update(named=path, named_storage=storage_of(path))
    return disks


# ---- a benchmark that continues ----

def fingerprints(ferry, plan, salt):
    """{what: fingerprint}. Take them after the templates' boots, which may write to the disks."""
    found = {}
    for combination in plan["combinations"]:
        for name in values_of(combination, "environment", "env"):
            if "=" not in name and f"the value of --env {name}" not in found:
                value = os.fsencode(repr(os.environ.get(name)))
                found[f"the value of --env {name}"] = hashlib.pbkdf2_hmac("sha256", value, f"{salt} {name}".encode(), HASH_ROUNDS).hex()
        for path in (disk["path"] for disk in named_disks(ferry, combination)):
            if os.path.isfile(path):
                found[f"the disk '{path}'"] = [os.stat(path).st_size, os.stat(path).st_mtime_ns]
    return found


def differing_keys(old, new):
    return [key for key in {**old, **new} if old.get(key) != new.get(key)]


def changes_since(ferry, state, plan):
    """Names all in which the plan and its inputs differ from those of the earlier runs."""
    earlier = state["plan"]
    keys = [key for key in differing_keys(earlier, plan) if key not in ("combinations", "digests")]
    if len(earlier["combinations"]) != len(plan["combinations"]):
        keys.append("parameters")
    else:
        keys += [key for pair in zip(earlier["combinations"], plan["combinations"]) for key in differing_keys(*pair)]
    changes = [PLAN_NAMES.get(key, f"the {key.replace('_', ' ')}") for key in dict.fromkeys(keys)]
    return changes or [*(f"the file '{name}'" for name in differing_keys(earlier["digests"], plan["digests"])),
                       *differing_keys(state.get("inputs", {}), fingerprints(ferry, plan, state["id"]))]
