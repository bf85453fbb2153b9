#!/usr/bin/env python3
# test: quick
"""failure_points_check: a failure point that no test names proves nothing. Each of tests/lib/defects is named by a test, in
quotes, and by docs/internals: those of ferryd by cluster-tests.md, which lists no others, and the rest by
migration.md. Prints TAP."""

import glob
import os
import re
import sys

os.chdir(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))
POINT = r"((?:agent|arbiter|manager|lease|source|target)(?:-[a-z]+)+)"
TESTS = ("tests/cluster/move_states.py", "tests/cluster/random_runs.py", "tests/cluster/mutants.py", "tests/machine/cli/lease.sh",
         "tests/machine/migrate/*.sh", "tests/machine/migrate/*.py")


def read(*patterns):
    texts = []
    for pattern in patterns:
        for path in sorted(glob.glob(pattern)):
            with open(path, encoding="utf-8") as file:
                texts.append(file.read())
    return "\n".join(texts)


def report(what, names):
    for name in sorted(names):
        print(f"# {name}")
    print(f"{'not ok' if names else 'ok'} - {what}")
    return not names


def main():
    points = set(re.findall(f'"{POINT}"', read("tests/lib/defects/failure_point*")))
    machines = {name for name in points if re.match("source|target|lease-disks", name)}
    tests, page = read(*TESTS), read("docs/internals/cluster-tests.md")
    listed = {name for row in re.findall(r"^\| (`[^|]*) \|", page, re.M) for name in re.findall(f"`{POINT}`", row)}
    described = set(re.findall(f"`{POINT}`", read("docs/internals/migration.md")))
    used = set(re.findall(rf"[\"' =@]{POINT}(?=[\"':])", tests))
    fine = [report(f"each of {len(points)} failure points is in a test", points - used),
            report("docs/internals/cluster-tests.md lists those of ferryd, and no others", points - machines ^ listed),
            report("docs/internals/migration.md has those of machines", machines - described)]
    return 0 if all(fine) and machines else 1


if __name__ == "__main__":
    sys.exit(main())
