#!/usr/bin/env python3
"""snapshot_diff.py A B: prints in which fields and pages the machines of two snapshots differ, apart from their clocks.

Exit status 1 if they differ. docs/reference/state-format.md describes the format.
"""

import struct
import sys

METADATA, PAGE = 4096, 4096
WIDTHS = {1: 1, 2: 2, 3: 4, 4: 8, 5: 1}
# What happens during a reset: beginnings or ends of names. MSR 0x10 is the TSC.
CLOCKS = ("clock: ", "saved_timer", "seen_second", "withheld_ns", "msr 0x10")


class Reader:
    def __init__(self, data):
        self.data, self.at = data, 0

    def number(self, width):
        return int.from_bytes(self.bytes(width), "little")

    def bytes(self, length):
        self.at += length
        return self.data[self.at - length:self.at]

    def blob(self):
        return self.bytes(self.number(4))

    def string(self):
        return self.blob().decode()


def read_section(reader, values):
    """Adds the fields of one section."""
    name = reader.string()
    reader.number(2)
    for _ in range(reader.number(2)):
        field = f"{name} {reader.string()}"
        width = WIDTHS[reader.number(1)]
        reader.number(1)
        values[field] = reader.bytes(width * reader.number(4))


def read_vcpu(contents):
    reader, values = Reader(contents), {}
    read_section(reader, values)
    values["XSAVE area"] = reader.blob()
    for _ in range(reader.number(4)):
        index = reader.number(4)
        values[f"msr {index:#x}"] = reader.bytes(8)
    return values


def read_device(contents):
    """The fields of the first section, and what follows it as a whole."""
    reader, values = Reader(contents), {}
    read_section(reader, values)
    values["the rest"] = contents[reader.at:]
    return values


def read_state(reader):
    values = {}
    while name := reader.string():
        is_optional = reader.number(1) & 1
        contents = reader.blob()
        if is_optional:  # such parts are no sections
            continue
        fields = read_vcpu(contents) if name.startswith("vcpu") else read_device(contents)
        for field, value in fields.items():
            full = f"{name}: {field}"
            if not full.startswith(CLOCKS) and not full.endswith(CLOCKS):
                values[full] = value
    return values


def read_snapshot(path):
    with open(path, "rb") as file:
        data = file.read()
    (length,) = struct.unpack_from("<Q", data, 24)
    reader = Reader(data[METADATA:METADATA + length])
    reader.blob()
    reader.bytes(16)
    regions = [struct.unpack("<QQQ", reader.bytes(24)) for _ in range(reader.number(4))]
    reader.bytes(16 * reader.number(4) + 1)
    values = read_state(Reader(reader.blob()))
    for address, size, offset in regions:
        for page in range(0, size, PAGE):
            contents = data[offset + page:offset + page + PAGE]
            if contents.strip(b"\0"):
                values[f"RAM at {address + page:#x}"] = contents
    return values


def main():
    one, other = (read_snapshot(path) for path in sys.argv[1:3])
    different = [name for name in sorted(one.keys() | other.keys()) if one.get(name) != other.get(name)]
    for name in different:
        print(f"{name}: {one.get(name, b'').hex()[:64]} and {other.get(name, b'').hex()[:64]}")
    return 1 if different else 0


if __name__ == "__main__":
    sys.exit(main())
