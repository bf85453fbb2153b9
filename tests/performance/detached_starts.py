"""Times `ferry run --detach` for the start-systemd case. It may run in a container, so it doesn't use the harness.

Usage: detached_starts.py FERRY GUEST. Prints "ready" if machines are placed in scopes here. Then it reads lines of
"on COUNT" (with a scope) or "off COUNT", and responds to each with the median of COUNT starts, in milliseconds.
"""

import json
import os
import pathlib
import random
import statistics
import subprocess
import sys
import tempfile
import time

FERRY, GUEST = sys.argv[1:]


def ferry(*arguments):
    return subprocess.check_output([FERRY, *arguments], stdin=subprocess.DEVNULL, timeout=60)


def start(scope):
    """Returns the duration of one start, and whether the machine ended up in a scope."""
    os.environ["FERRY_LOGOUT_CHECK"] = scope
    # Linux moves a process between cgroups much faster right after another move, so back-to-back starts would look too
    # good. The random part keeps the starts from synchronizing with the timer tick.
    time.sleep(random.uniform(0.05, 0.06))
    begin = time.monotonic()
    # A timeout would make Python poll for the exit, which distorts the measurement.
    subprocess.run([FERRY, "run", GUEST, "--memory", "128M", "--append", "test=idle", "--name", "bench", "--detach"],
                   stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, check=True)
    elapsed = time.monotonic() - begin
    try:
        machine, = json.loads(ferry("ps", "--format", "json"))
        return elapsed * 1e3, "/ferry-machine-bench-" in pathlib.Path(f"/proc/{machine['pid']}/cgroup").read_text()
    finally:
        ferry("kill", "bench")
        ferry("rm", "bench")


def serve():
    print("ready", flush=True)
    for scope, count in map(str.split, sys.stdin):
        times, in_scope = zip(*(start(scope) for _ in range(int(count))))
        if set(in_scope) != {scope == "on"}:
            sys.exit("a machine was in the wrong cgroup")
        print(statistics.median(times), flush=True)


# A start syncs the machine's configuration, so use the home directory rather than /tmp, which may be in memory.
with tempfile.TemporaryDirectory(prefix=".ferry-bench-", dir=pathlib.Path.home()) as directory:
    os.environ.update(FERRY_RUNTIME_DIR=f"{directory}/run", FERRY_DATA_DIR=f"{directory}/data")
    if start("on")[1]:
        serve()
