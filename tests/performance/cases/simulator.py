"""The cluster simulator's speed on one core, with all of its checkers enabled."""

import json
import os
import subprocess

from harness import BUILD, NO_GUEST, Case, Metric, Unavailable, sized

PROGRAM = os.path.join(BUILD, "tests/sim/raft_sim")


def measure():
    if not os.path.exists(PROGRAM):
        raise Unavailable("raft_sim isn't built (make sim)")
    run = subprocess.run([PROGRAM, "--bench", "--seconds", sized("3", "1")], capture_output=True, text=True, check=True)
    result = json.loads(run.stdout)
    return {key: result[key] for key in ("simulated_seconds_per_second", "steps_per_second", "operations_per_second")}


CASES = [
    Case("simulator", "Seconds of cluster time simulated per second, on one core",
         [Metric("simulated_seconds_per_second", "", goal=1000, at_least=True), Metric("steps_per_second", ""),
          Metric("operations_per_second", "")],
         {"ferry": measure}, guest=NO_GUEST),
]
