#!/usr/bin/env python3
"""snapshot_contents.py SNAPSHOTS FOLDER NAME...: checks that the files of each snapshot, one after the other, are
FOLDER/NAME.expected. It reads layers as docs/reference/disk-map.md describes them, without ferry."""

import json
import pathlib
import struct
import sys

SNAPSHOTS, EXPECTED = map(pathlib.Path, sys.argv[1:3])


def record_of(name):
    return json.loads((SNAPSHOTS / name / "snapshot.json").read_text())


def contents(name, path):
    record = record_of(name)
    file = SNAPSHOTS / name / str([entry["path"] for entry in record["files"]].index(path))
    if file.exists():
        return bytearray(file.read_bytes())
    data = contents(record["parent"], path)
    layer, marks = file.with_suffix(".layer").read_bytes(), file.with_suffix(".map").read_bytes()
    size, bits = struct.unpack_from("<I", marks, 16)[0], int.from_bytes(marks[4096:], "little")
    for cluster in range(bits.bit_length()):
        if bits >> cluster & 1:
            data[cluster * size:(cluster + 1) * size] = layer[cluster * size:(cluster + 1) * size]
    return data


for snapshot in sys.argv[3:]:
    found = b"".join(contents(snapshot, entry["path"]) for entry in record_of(snapshot)["files"])
    if found != (EXPECTED / f"{snapshot}.expected").read_bytes():
        sys.exit(f"the snapshot '{snapshot}' has other contents")
