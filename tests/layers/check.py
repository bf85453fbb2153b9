#!/usr/bin/env python3
"""Checks who includes whom: each folder only what LAYERS allows, and no circle between folders; and who runs ferry's own
programs. docs/internals/architecture.md explains the order."""

import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
INCLUDE = re.compile(r'^#include "([^"]+)/[^"/]+"', re.M)

# A folder may include itself, the folders named beside it, and what those may include. Subfolders that are not named
# belong to the one above.
LAYERS = {
    "base": [],
    "devices": ["base"],
    "vmm": ["devices"],
    "migrate": ["vmm"],
    "host": ["migrate"],
    "store": ["base"],
    "store/raft": ["base"],
    "store/wal": ["store/raft"],
    "store/state": ["base"],
    "store/net": ["base"],
    "store/etcd": ["store/state"],
    "store/client": ["store/net", "store/state"],
    "cluster/placement": ["base"],
    "cluster/records": ["store/client", "cluster/placement", "host"],
    "cluster/agent": ["cluster/records"],
    "cluster/manager": ["cluster/records"],
    "cluster/member": ["store/etcd", "store/wal", "cluster/records"],
    "cluster": ["cluster/agent", "cluster/manager", "cluster/member"],
    "api": ["cluster"],
    "ferryd": ["api"],
    "cli": ["ferryd"],
}

# What finds or runs one of ferry's own programs. Below cli/, only these files do that. All others call functions.
OWN_PROGRAM = re.compile(r"->program\b|\bWORKER_PATH,|/proc/self/exe")
RUNS_PROGRAMS = {
    "cluster/agent/local_machines.c": "the machines of a cluster (ferry __machine), and workers (ferryd __worker)",
    "api/methods/api_images.c": "workers",
    "api/streams/stream_process.c": "ferry relay, logs and why, whose output goes to clients on other hosts",
    "host/life/keeper.c": "ferry start, so that a machine that starts again has the present version",
    "host/make/worker_program.h": "the name of the program of workers",
    "api/web/files.c": "only finds the page beside the program",
}

def layer_of(folder):
    """The most exact entry of LAYERS for a folder, or None for what is no layer (guest/, tests/)."""
    while folder and folder not in LAYERS:
        folder = folder.rpartition("/")[0]
    return folder or None

def reachable(layer, above=()):
    """All layers that `layer` may include, itself among them."""
    if layer in above:
        raise ValueError(f"LAYERS has a circle: {' -> '.join([*above, layer])}")
    found = {layer}
    for lower in LAYERS[layer]:
        found |= reachable(lower, (*above, layer))
    return found

def violations(path, text):
    """The includes of a file that its layer does not allow."""
    own = layer_of(str(pathlib.PurePosixPath(path).parent))
    allowed = reachable(own)
    return [f"{path}: {own} must not include {folder}" for folder in INCLUDE.findall(text)
            if layer_of(folder) and layer_of(folder) not in allowed]

def main():
    # The check itself: an include that points up is found, one that points down is not.
    works = (violations("base/log.c", '#include "vmm/machine.h"\n')
             and violations("store/raft/raft.c", '#include "store/wal/wal.h"\n')
             and not violations("vmm/boot/elf_image.c", '#include "base/error.h"\n#include "vmm/ram.h"\n'))
    print(f"{'ok' if works else 'not ok'} - an include that points up is found")
    wrong, runners = [], []
    for top in sorted({layer.split("/")[0] for layer in LAYERS}):
        for path in sorted((ROOT / top).rglob("*.[ch]")):
            name, text = path.relative_to(ROOT).as_posix(), path.read_text(encoding="utf-8")
            wrong += violations(name, text)
            if top != "cli" and name not in RUNS_PROGRAMS and OWN_PROGRAM.search(text):
                runners.append(f"{name}: call a function instead of a program of ferry, or explain it in RUNS_PROGRAMS")
    print(f"{'not ok' if wrong else 'ok'} - every include points down")
    print(f"{'not ok' if runners else 'ok'} - only few places run ferry's own programs")
    for line in wrong + runners:
        print(f"# {line}")
    return 1 if wrong or runners or not works else 0

if __name__ == "__main__":
    sys.exit(main())
