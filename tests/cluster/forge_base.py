#!/usr/bin/env python3
"""Points a snapshot's overlay at another file, as someone who can write to the pool could.

usage: forge_base.py SNAPSHOT-DIRECTORY FILE keep|stamp|erase

The last argument says what happens to the digest in the map (docs/reference/disk-map.md). "stamp" gives it FILE's
inode and times, which would normally spare ferry from reading FILE.
"""
import json
import os
import pathlib
import struct
import sys

DIGEST_AT, DIGEST_SIZE, STAMP_AT = 512, 76, 40


def plain_crc(data):
    crc = 0
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc


def main(directory, base, change):
    snapshot = pathlib.Path(directory)
    record = json.loads((snapshot / "snapshot.json").read_text())
    next(disk for disk in record["description"]["disks"] if disk.get("base"))["base"] = base
    number = next(i for i, file in enumerate(record["files"]) if file["path"].endswith(".map"))
    record["files"][number].pop("sums", None)
    (snapshot / f"{number}.sums").unlink(missing_ok=True)
    (snapshot / "snapshot.json").write_text(json.dumps(record))
    with open(snapshot / str(number), "r+b") as block_map:
        digest = os.pread(block_map.fileno(), DIGEST_SIZE, DIGEST_AT)
        if change == "stamp":
            st = os.stat(base)
            digest = digest[:STAMP_AT] + struct.pack("<4Q", st.st_ino, st.st_size, st.st_mtime_ns, st.st_ctime_ns)
            digest += struct.pack("<I", plain_crc(digest))
        elif change == "erase":
            digest = bytes(DIGEST_SIZE)
        os.pwrite(block_map.fileno(), digest, DIGEST_AT)


main(*sys.argv[1:])
