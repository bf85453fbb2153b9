"""Two ways to a disk's contents that don't take ferry's word: the test guest with test=disks, and the disk's files."""

import itertools
import pathlib
import re
import socket
import struct

from model import Wrong

SECTOR = 512
# As in guest/tests/disks.c.
CHECKSUM_PRIME = 4294967291
CHURN_STRIDE = 37
WRITE_LIMIT = 256  # in sectors

ANSWER_SECONDS = 60
TAGS = itertools.count(1)


def fill(data, sector, count, value):
    data[sector * SECTOR:(sector + count) * SECTOR] = struct.pack("<Q", value) * (count * SECTOR // 8)


def summary(data, read_only):
    """What Guest.disks() returns for a disk with these contents."""
    return len(data) // SECTOR, int(read_only), int.from_bytes(data, "little") % CHECKSUM_PRIME


def read_disk(path, base=None):
    """The contents of a raw file, or of an overlay (docs/reference/disk-map.md)."""
    image = pathlib.Path(path).read_bytes()
    if not base:
        return image
    block_map = pathlib.Path(f"{path}.map").read_bytes()
    kind, size = struct.unpack_from("<II", block_map, 12)
    if kind == 2:
        return image
    image = image[:len(image) // SECTOR * SECTOR]  # without its mark
    below, written = pathlib.Path(base).read_bytes().ljust(len(image), b"\0"), int.from_bytes(block_map[4096:], "little")
    return b"".join((image if written >> at // size & 1 else below)[at:at + size] for at in range(0, len(image), size))


class Guest:
    """The guest of the machine with this runtime directory. `data` is the model's bytearray, which changes as the disk does."""

    def __init__(self, directory):
        self.directory = pathlib.Path(directory)

    def has_booted(self):
        return b"disks ready" in (self.directory / "console.log").read_bytes()

    def ask(self, command):
        """Returns the lines of the answer."""
        tag, answer = next(TAGS), ""
        try:
            with socket.socket(socket.AF_UNIX) as console:
                console.settimeout(ANSWER_SECONDS)
                console.connect(str(self.directory / "console.sock"))
                console.sendall(f"tag={tag} {command}\n".encode())
                while not (end := re.search(rf"tag={tag} errors=(\d+) .* done", answer)):
                    if not (more := console.recv(65536)):
                        raise ConnectionResetError("the console has ended")
                    answer += more.decode(errors="replace")
        except OSError as error:
            raise Wrong(f"the guest of {self.directory.name} doesn't answer\n{error}") from error
        if int(end[1]):
            raise Wrong(f"the guest of {self.directory.name} had {end[1]} I/O errors")
        return [dict(re.findall(r"(\w+)=(\w+)", line)) for line in answer.splitlines() if f"tag={tag} " in line]

    def disks(self):
        return {line["id"]: (int(line["sectors"]), int(line["ro"]), int(line["sum"])) for line in self.ask("do=list")[:-1]}

    def write(self, disk_id, data, dice):
        """Writes to random sectors, or makes a hole of them. The first sector stays, because ferry looks for formats there."""
        sectors = len(data) // SECTOR
        at = 1 + int(dice.random() * (sectors - 1))
        count = min(dice.choice([1, 3, 8, 21, WRITE_LIMIT]), sectors - at)
        value = dice.getrandbits(48) if dice.chance(0.8) else 0
        self.ask(f"do=write disk={disk_id} at={at} count={count} value={value}")
        fill(data, at, count, value)

    def begin_churn(self, disk_id):
        self.ask(f"do=churn disk={disk_id}")

    def end_churn(self, data):
        """Returns the number of writes."""
        writes = int(self.ask("")[-1]["churned"])
        for number in range(1, writes + 1):
            fill(data, number * CHURN_STRIDE % (len(data) // SECTOR), 1, number)
        return writes
