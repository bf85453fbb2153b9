#!/usr/bin/env python3
"""pattern_check.py MEMORY OUTPUT [FILL]: checks a stopped guest's pattern range (docs/internals/guest.md).

MEMORY holds the whole range, or is the machine's control socket; OUTPUT is what the guest printed. With the guest's
FILL, all of the noise is checked, too. Each vCPU's part may have one edge, where the first bytes
fall by one; every page names its own address; the marker lies in the page where the walk is, or a little behind.
"""

import json
import os
import re
import socket
import struct
import sys

MAGIC = 0x5059525245460001
PAGE = 4096


def part_check(memory, base, gpa, pages):
    counts = [memory[gpa - base + i * PAGE] for i in range(pages)]
    edges = [i for i in range(1, pages) if counts[i] != counts[i - 1]]
    if len(edges) > 1 or any((counts[i - 1] - counts[i]) % 256 != 1 for i in edges):
        return f"edges at pages {edges[:10]} of {pages}"
    for i in range(pages):
        (address,) = struct.unpack_from("<Q", memory, gpa - base + i * PAGE + 8)
        if address != gpa + i * PAGE:
            return f"page {i} says that it is {address:#x}, not {gpa + i * PAGE:#x}"
    magic, _, marked, passes, position = struct.unpack_from("<5Q", memory, gpa - base + 64)
    if magic != MAGIC or marked != pages:
        return f"no marker: magic {magic:#x}, {marked} pages"
    done = edges[0] if edges else 0
    if edges and (position > done or counts[0] != (passes + 1) % 256):
        return f"marker says {position} pages of pass {passes}, the edge is at {done}, first count {counts[0]}"
    return None


def noise_check(memory, base, fill):
    """Computes each word for all pages at once, in one long number with 64 bits for each page."""
    pages = len(memory) // PAGE
    def each(word):
        return int.from_bytes(struct.pack("<Q", word % 2**64) * pages, "little")
    keep13, keep7, keep17, mask = each(-1 << 13), each(2**57 - 1), each(-1 << 17), each({"random": -1, "text": 0xffff}[fill])
    state = int.from_bytes(struct.pack(f"<{pages}Q", *range(base, base + len(memory), PAGE)), "little")
    words = memoryview(memory).cast("Q")
    for word in range(18, PAGE // 8):
        state ^= state << 13 & keep13
        state ^= state >> 7 & keep7
        state ^= state << 17 & keep17
        if int.from_bytes(words[word::PAGE // 8].tobytes(), "little") != state & mask:
            return f"word {word} of a page is wrong"
    return None


def read_memory(path, base, size):
    if os.path.isfile(path):
        with open(path, "rb") as file:
            return file.read()
    memory = b""
    with socket.socket(socket.AF_UNIX) as machine:
        machine.connect(path)
        answers = machine.makefile()
        answers.readline()  # the greeting
        while len(memory) < size:
            params = {"gpa": base + len(memory), "length": min(size - len(memory), 1 << 18)}
            machine.sendall(json.dumps({"id": 1, "method": "memory.read", "params": params}).encode() + b"\n")
            memory += bytes.fromhex(json.loads(answers.readline())["result"]["data"])
    return memory


def main():
    with open(sys.argv[2], encoding="utf-8") as file:
        parts = re.findall(r"pattern cpu=\d+ gpa=(0x[0-9a-f]+) pages=(\d+)", file.read())
    base = int(parts[0][0], 16)
    memory = read_memory(sys.argv[1], base, sum(int(pages) for _, pages in parts) * PAGE)
    errors = [e for e in (part_check(memory, base, int(gpa, 16), int(pages)) for gpa, pages in parts) if e]
    errors += filter(None, (noise_check(memory, base, fill) for fill in sys.argv[3:]))
    for error in errors:
        print(error)
    print(f"{len(parts)} parts, {len(errors)} wrong")
    return 1 if errors or not parts else 0


if __name__ == "__main__":
    sys.exit(main())
