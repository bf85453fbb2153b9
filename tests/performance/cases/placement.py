"""The speed and quality of placement decisions in a simulated cluster whose machines are constantly replaced."""

import json
import os
import subprocess

from harness import BUILD, NO_GUEST, Case, Metric, Unavailable, sized

PROGRAM = os.path.join(BUILD, "performance/placement_sim")
FIGURES = ("decision_us_mean", "decision_us_p99", "decision_us_max", "imbalance", "full_balanced",
           "room_ms", "room_copy_ms")


def measure():
    if not os.path.exists(PROGRAM):
        raise Unavailable("placement_sim isn't built (make placement-sim)")
    run = subprocess.run([PROGRAM, *sized([], ["--hosts", "20", "--machines", "200", "--steps", "100"])],
                         capture_output=True, text=True, check=True)
    result = json.loads(run.stdout)
    return {key: result[key] for key in FIGURES}


CASES = [
    Case("placement", "Placement decisions with 1,000 hosts and 10,000 machines",
         [Metric("decision_us_mean", "µs", goal=1000), Metric("decision_us_p99", "µs", goal=1000),
          Metric("decision_us_max", "µs"), Metric("imbalance", ""),
          Metric("full_balanced", "", at_least=True),
          Metric("room_ms", "ms", goal=2000), Metric("room_copy_ms", "ms")],
         {"ferry": measure}, guest=NO_GUEST),
]
