"""Measures virtio-blk with the test guest, on the same image under ferry and QEMU. fio shows what the disk can do without a machine.

QEMU has a dedicated I/O thread, and is measured with both of the engines that suit the cache mode.
"""

import functools
import json
import os
import re
import shutil
import subprocess
import tempfile
import time

import peers
from harness import LIMIT, Case, Guest, Metric, Unavailable, sized

LAB_DISK = os.environ.get("BENCH_LAB_DISK")
DIRECTORY = os.environ.get("BENCH_DISK_DIR", "/var/tmp")
IMAGE_MIB = sized(64 if LAB_DISK else 256, 8)
SECONDS = 1  # the shortest run that the guest supports
FIO = shutil.which("fio")
state = {}


def lab_options(scratch):
    """The lab's root file system is in memory, so direct I/O needs a disk."""
    disk = os.path.join(scratch, "disk")
    subprocess.run(["/sbin/mke2fs", "-q", "-t", "ext4", "-b", "4096", "-E", "lazy_itable_init=0", disk, "128M"],
                   check=True, stdout=subprocess.DEVNULL)
    return ["--qemu=-drive", f"--qemu=file={disk},format=raw,if=virtio,cache=unsafe", "--env", "BENCH_LAB_DISK=/dev/vda",
            *(["--file", FIO] if FIO else [])]


def mount_lab_disk():
    subprocess.run(["modprobe", "virtio_blk"], check=True)
    deadline = time.monotonic() + LIMIT
    while not os.path.exists(LAB_DISK) and time.monotonic() < deadline:
        time.sleep(0.1)
    os.makedirs(DIRECTORY, exist_ok=True)
    subprocess.run(["mount", LAB_DISK, DIRECTORY], check=True)


def begin():
    """Fills the whole image, because reading a hole doesn't touch the disk."""
    if LAB_DISK:
        mount_lab_disk()
    image = state["image"] = tempfile.NamedTemporaryFile(prefix="ferry-bench-blk-", dir=DIRECTORY)
    for _ in range(IMAGE_MIB):
        image.write(os.urandom(1 << 20))
    image.flush()
    os.fsync(image.fileno())


def end():
    if state:
        state.pop("image").close()


def run_guest(command_of, load, options):
    operation, order, block, depth = load
    guest = Guest(command_of(f"test=blk mode=bench seconds={SECONDS} op={operation} order={order} block={block} depth={depth}",
                             options=options))
    guest.finish()
    found = {name.decode(): int(value) for name, value in re.findall(rb"(\w+)=(\d+)", guest.output.splitlines()[-1])}
    found["cpu_us"] = (guest.usage.ru_utime + guest.usage.ru_stime) * 1e6
    return {**{name: found[name] for name in ("iops", "mean_us", "p99_us")},
            **{f"{name}_per_request": found[name] / found["requests"] for name in ("cpu_us", "notifications", "interrupts")}}


def ferry(load, direct):
    return run_guest(peers.ferry, load, ["--disk", f"{state['image'].name},cache={'none' if direct else 'writeback'}"])


def qemu(load, direct, engine):
    return run_guest(functools.partial(peers.qemu, peers.MICROVM_PCI), load, [
        "-blockdev", f"driver=file,filename={state['image'].name},node-name=image,aio={engine},cache.direct={'on' if direct else 'off'}",
        "-object", "iothread,id=io", "-device", "virtio-blk-pci,drive=image,iothread=io"])


def bare_disk(load, direct):
    """fio submits eight requests at a time, which measured faster than 1, 16 or 32."""
    if not FIO:
        raise Unavailable("fio isn't installed (scripts/setup bench)")
    operation, order, block, depth = load
    report = subprocess.check_output([
        FIO, "--output-format=json", "--name=bare", "--thread", f"--filename={state['image'].name}", "--ioengine=io_uring",
        "--registerfiles", f"--direct={direct:d}", "--invalidate=0", "--norandommap", f"--bs={block}",
        f"--rw={'rand' if order == 'random' else ''}{operation}", f"--iodepth={depth}", f"--iodepth_batch_submit={min(depth, 8)}",
        f"--iodepth_batch_complete_max={depth}", "--time_based", f"--runtime={SECONDS}", "--lat_percentiles=1"])
    found = json.loads(report)["jobs"][0][operation]
    return {"iops": found["iops"], "mean_us": found["lat_ns"]["mean"] / 1000, "p99_us": found["lat_ns"]["percentile"]["99.000000"] / 1000}


def case(direct, name, title, load, goal):
    metrics = [Metric("iops", "IOPS", goal=(goal, "qemu*"), at_least=True), Metric("mean_us", "µs"), Metric("p99_us", "µs"),
               Metric("cpu_us_per_request", "µs"), Metric("notifications_per_request", ""), Metric("interrupts_per_request", "")]
    engines = "io_uring", "native" if direct else "threads"  # Linux AIO requires direct I/O
    subjects = {"ferry": functools.partial(ferry, load, direct),
                **{f"qemu {engine}": functools.partial(qemu, load, direct, engine) for engine in engines},
                "bare disk": functools.partial(bare_disk, load, direct)}
    return Case(f"blk-{'direct' if direct else 'cached'}-{name}", f"Disk: {title}, {'bypassing' if direct else 'using'} the host's page cache",
                metrics, subjects, rounds=5, begin=begin, end=end, lab_options=lab_options)


LOADS = [
    ("read-1", "random 4 KiB reads, one at a time", ("read", "random", "4k", 1), 1.0),
    ("read-32", "random 4 KiB reads, 32 at a time", ("read", "random", "4k", 32), 1.3),
    ("write-1", "random 4 KiB writes, one at a time", ("write", "random", "4k", 1), 1.0),
    ("write-32", "random 4 KiB writes, 32 at a time", ("write", "random", "4k", 32), 1.3),
    ("read-1m", "sequential 1 MiB reads, four at a time", ("read", "sequential", "1m", 4), 1.0),
    ("write-1m", "sequential 1 MiB writes, four at a time", ("write", "sequential", "1m", 4), 1.0),
]

CASES = [case(direct, *load) for direct in (False, True) for load in LOADS]
