"""Expose a ferry overlay or snapshot as a chain of small qcow2 files that point to the original files.

This script works without ferry and doesn't copy any data. Read the result with qemu-img or `qemu-nbd --read-only`. The result becomes
stale as soon as the machine runs or a snapshot is removed. Unlike `ferry disk export`, this script doesn't verify checksums or
the backing file's digest.
"""

import argparse
import json
import struct
import sys
from pathlib import Path

PAGE = 4096
ALLOCATED = 1 << 63


class Map:
    """The map of an overlay or a layer. `marks` has a bit for each block."""

    def __init__(self, path):
        data = path.read_bytes()
        if len(data) < PAGE or data[:12] != b"ferryMAP\1\0\0\0":
            sys.exit(f"'{path}' isn't a version 1 map file")
        kind, self.block = struct.unpack_from("<II", data, 12)
        self.is_overlay = kind == 1
        self.base_size = struct.unpack_from("<Q", data, 40)[0]
        self.marks = data[PAGE:]

    def has(self, offset):
        byte, bit = divmod(offset // self.block, 8)
        return byte < len(self.marks) and self.marks[byte] >> bit & 1

    def may_have(self, offset, length):
        return self.marks[offset // self.block // 8:(offset + length) // self.block // 8 + 1].strip(b"\0")


def header_extension(kind, value):
    return struct.pack(">II", kind, len(value)) + value + bytes(-len(value) % 8)


def write_header(out, data, maps, below):
    """Writes a qcow2 file that takes what all `maps` mark from the file `data`, and the rest from (path, format) `below`."""
    size = data.stat().st_size // 512 * 512  # without an overlay's mark
    block = min((each.block for each in maps), default=1 << 20)
    span = block // 8 * block  # of an L2 table
    starts = range(0, size, span)
    extensions = header_extension(0xE2792ACA, below[1]) + header_extension(0x44415441, bytes(data)) + bytes(8)
    backing = bytes(below[0])
    # Feature 4 is the external data file. Feature 2, "corrupt", makes QEMU refuse to write to ferry's files.
    header = struct.pack(">4sIQIIQIIQQI12xQ16xII", b"QFI\xfb", 3, 104 + len(extensions), len(backing), block.bit_length() - 1,
                         size, 0, len(starts), 2 * block, block, 1, 4 | 2, 4, 104) + extensions + backing
    if len(header) > block:
        sys.exit(f"path '{data}' is too long for a qcow2 header")
    with out.open("xb") as file:
        file.write(header)
        end = (3 + len(starts) * 8 // block) * block
        file.truncate(end)
        for index, start in enumerate(starts):
            if not maps or not all(each.may_have(start, span) for each in maps):
                continue
            file.seek(2 * block + 8 * index)
            file.write(struct.pack(">Q", ALLOCATED | end))
            file.seek(end)
            end += file.write(b"".join(struct.pack(">Q", ALLOCATED | at if all(each.has(at) for each in maps) else 0)
                                       for at in range(start, start + span, block)))
    return out, b"qcow2"


def read_record(snapshot):
    return json.loads((snapshot / "snapshot.json").read_text())


def find_layers(snapshot, path):
    """Returns (file, maps) for each layer of a snapshot's copy of `path`, the oldest first."""
    record = read_record(snapshot)
    whole = snapshot / str([entry["path"] for entry in record["files"]].index(path))
    if whole.exists():
        return [(whole, [])]
    parent = snapshot.parent / record["parent"]
    if read_record(parent)["created_ns"] != record["parent_created_ns"]:
        sys.exit(f"'{parent}' isn't the original parent of snapshot '{snapshot}'")
    return find_layers(parent, path) + [(whole.with_suffix(".layer"), [Map(whole.with_suffix(".map"))])]


def find_disk(source, name):
    """Returns the layers of the image, the overlay's map or None, and the recorded base or None."""
    if not source.is_dir():
        return [(source, [])], Map(Path(f"{source}.map")), None
    for disk in read_record(source)["description"]["disks"]:
        if disk["id"] == name and not disk.get("read_only"):
            overlay = Map(find_layers(source, disk["path"] + ".map")[0][0]) if disk.get("base") else None
            return find_layers(source, disk["path"]), overlay, disk.get("base")
    sys.exit(f"disk '{name}' not found in the snapshot")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("source", type=Path, help="overlay file or snapshot directory")
    parser.add_argument("folder", type=Path, metavar="directory", help="output directory to create for disk.qcow2")
    parser.add_argument("--disk", default="disk0", help="disk to read from the snapshot (default: disk0)")
    parser.add_argument("--base", help="the overlay's backing file, as listed in the machine's description.json")
    options = parser.parse_args()
    layers, overlay, base = find_disk(options.source.absolute(), options.disk)
    below = layers[0][0], b"raw"
    if overlay and overlay.is_overlay:
        base = options.base or base
        if not base or Path(base).stat().st_size != overlay.base_size:
            sys.exit(f"this disk requires a backing file of {overlay.base_size} bytes. Specify it with --base")
        below = Path(base).absolute(), b"raw"
        layers = [(file, maps + [overlay]) for file, maps in layers]
    options.folder.mkdir()
    for number, (file, maps) in enumerate(layers, 1):
        name = "disk.qcow2" if number == len(layers) else f"part{number}.qcow2"
        below = write_header(options.folder.absolute() / name, file, maps, below)
    print(below[0])


if __name__ == "__main__":
    try:
        main()
    except (OSError, ValueError, KeyError) as error:
        sys.exit(f"ferry-to-qcow2: {error}")
