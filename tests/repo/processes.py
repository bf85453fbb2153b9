#!/usr/bin/env python3
# test: quick
"""docs/internals/processes.md lists each kind of process that the source has, and no other."""

import re
import sys

from layers import ROOT, sources

PAGE = "docs/internals/processes.md"
NAMED = re.compile(r'HELPER_KIND\([^;]*?\.name = "([^"]+)"|PR_SET_NAME, "([^"]+)"|#define \w+_PROGRAM +"(ferry[^"]*|__[\w-]+)"')
WITHOUT_NAME = {"ferryd": "programs/ferryd/ferryd_main.c", "ferry-bench": "programs/ferry/bench.c"}


def check(what, faults):
    print(f"{'not ok' if faults else 'ok'} - {what}", *sorted(faults), sep="\n# ")
    return not faults


def main():
    page = (ROOT / PAGE).read_text(encoding="utf-8")
    cells = re.findall(r"^\| ([^|]*) \|", page.partition("### Other people's programs")[0], re.M)
    listed = {name for cell in cells for name in re.findall(r"`(?:ferryd? (?=__))?([^`]+)`", cell)}
    found = dict(WITHOUT_NAME)
    for name, text in sources("*.[ch]"):
        found |= {"".join(groups): name for groups in NAMED.findall(text)}
    owners = re.findall(r"`([\w/-]+/\w+\.(?:[ch]|py))`", page)
    return not all([check("each process is listed", [f"{found[name]}: add {name} to {PAGE}" for name in found.keys() - listed]),
                    check("each listed process exists", listed - found.keys()),
                    check("and so does each owner", [owner for owner in owners if not (ROOT / owner).exists()])])


if __name__ == "__main__":
    sys.exit(main())
