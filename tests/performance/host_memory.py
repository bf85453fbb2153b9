"""Prepares memory for benchmarks that copy a lot of it."""

import contextlib
import ctypes
import mmap
import os
import re
import threading

from harness import Unavailable

GUEST_CODE = 16 << 20  # the test guest keeps its code, stacks and page tables below this address
WARM_STEP, WARM_AHEAD = 16 << 20, 128 << 20


def bytes_of(size):
    """Converts a size such as "256M" or "4G"."""
    return int(size[:-1]) << {"M": 20, "G": 30}[size[-1]]


def meminfo(field):
    with open("/proc/meminfo", encoding="ascii") as file:
        return int(re.search(rf"{field}:\s+(\d+)", file.read())[1]) << 10


def want_memory(size, machines):
    """Skips the subject unless the host can hold this many machines that use all of their RAM."""
    wanted, available = machines * bytes_of(size) + (256 << 20), meminfo("MemAvailable")
    if available < wanted:
        raise Unavailable(f"needs {wanted >> 20} MiB of memory, but only {available >> 20} MiB is available")


def huge_mapping(length):
    memory = mmap.mmap(-1, length, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    with contextlib.suppress(OSError):  # the kernel may not have transparent huge pages
        memory.madvise(mmap.MADV_HUGEPAGE)
    return memory


@contextlib.contextmanager
def warm_memory(length):
    """Ensures that the next `length` bytes that this host allocates are backed by real memory.

    A host that is itself a VM may return its free pages to the outer hypervisor within two seconds, and faulting them back in
    takes several times as long as a migration. So this touches the memory in advance and frees it just ahead of the demand."""
    length += WARM_AHEAD
    with huge_mapping(length) as memory:
        memory[::mmap.PAGESIZE] = bytes(length // mmap.PAGESIZE)
        memory.madvise(mmap.MADV_DONTNEED, 0, WARM_AHEAD)
        level, done = meminfo("MemFree"), threading.Event()

        def release():
            for offset in range(WARM_AHEAD, length, WARM_STEP):
                while meminfo("MemFree") >= level:
                    if done.wait(0.01):
                        return
                memory.madvise(mmap.MADV_DONTNEED, offset, WARM_STEP)

        thread = threading.Thread(target=release)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()


class GuestData:
    """Data that the host writes straight into an idle guest's RAM, which is much faster than having the guest generate it.

    The data repeats `block`, whose length must be a multiple of 1 MiB so that a compressor never sees a repetition."""

    def __init__(self, block, length):
        self.block, self.length = block, length

    def addresses(self, pid):
        """Returns the address of each block in a hypervisor process, whose largest writable mapping is the guest's RAM."""
        with open(f"/proc/{pid}/maps", encoding="utf-8") as maps:
            size, start = max((int(end, 16) - int(start, 16), int(start, 16))
                              for start, end in re.findall(r"^(\w+)-(\w+) rw-", maps.read(), re.M))
        if size < GUEST_CODE + self.length:
            raise RuntimeError(f"cannot find the guest's RAM in process {pid}")
        return range(start + GUEST_CODE, start + GUEST_CODE + self.length, len(self.block))

    def write(self, pid):
        libc, iovec, size = ctypes.CDLL(None, use_errno=True), ctypes.c_size_t * 2, len(self.block)
        source = iovec(ctypes.cast(self.block, ctypes.c_void_p).value, size)
        for address in self.addresses(pid):
            if libc.process_vm_writev(pid, source, 1, iovec(address, size), 1, 0) != size:
                raise RuntimeError(f"cannot write to process {pid}: {os.strerror(ctypes.get_errno())}")

    def check(self, pid):
        """Samples each block, so that a migration can't look fast by leaving the data behind."""
        with open(f"/proc/{pid}/mem", "rb") as memory:
            if any(os.pread(memory.fileno(), 64, address) != self.block[:64] for address in self.addresses(pid)):
                raise RuntimeError("the guest's data didn't arrive intact")
