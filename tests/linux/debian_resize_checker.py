"""Runs in the guest of debian_resize.sh: verifies its memory and its clock on every CPU, and keeps the guest busy.

/run/hold specifies how many MiB to use. After each round, /run/checked contains "MIB CPUS". Failures go to /root/failed."""
import mmap
import os
import time
import traceback
from pathlib import Path

CHUNK_MIB = 16


def stamps(index, generation):
    """One byte for each page of a chunk. None is zero, so that a discarded page is noticed.

    Only the first chunk changes in each generation, so that a migration converges in the lab."""
    cycle = bytes(range(1, 252)) * 20
    return cycle[(7 * index or generation) % 251:][:CHUNK_MIB * 256]


def check():
    chunks, generation, last = [], 0, 0
    while True:
        mib = int(Path("/run/hold").read_text() or len(chunks) * CHUNK_MIB)
        del chunks[mib // CHUNK_MIB:]
        while len(chunks) < mib // CHUNK_MIB:
            chunks.append(mmap.mmap(-1, CHUNK_MIB << 20, mmap.MAP_PRIVATE))
            chunks[-1][::4096] = stamps(len(chunks) - 1, generation)
        for index in range(len(chunks)):
            assert chunks[index][::4096] == stamps(index, generation), f"chunk {index} is corrupt"
        generation += 1
        chunks[0][::4096] = stamps(0, generation)
        cpus = 0
        for cpu in range(4):
            try:
                os.sched_setaffinity(0, {cpu})
            except OSError:  # it's offline
                continue
            cpus += 1
            now = time.clock_gettime_ns(time.CLOCK_MONOTONIC_RAW)
            assert now >= last, f"the clock went back {last - now} ns on CPU {cpu}"
            last = now
        Path("/run/checked").write_text(f"{mib} {cpus}\n")


try:
    check()
finally:
    Path("/root/failed").write_text(traceback.format_exc())
