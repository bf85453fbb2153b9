"""Migrations with a local disk over 1 Gbit/s with TLS, beside QEMU through libvirt (virsh migrate --copy-storage-all)."""

import json
import os
import subprocess

from harness import FERRY, GUEST, LIMIT, Case, Metric
from libvirt_peer import Daemons
from link import ADDRESSES, Hosts, certificates, run, wait_for, warm_memory

RATE = 1_000_000_000  # bits a second
SIZE, DATA = 10 << 30, int(os.environ.get("BENCH_DISK_DATA_MIB", 2048)) << 20
MEMORY = "128M"
READY = r"(pattern|blk bench) ready"
MOVE_LIMIT = 600  # seconds


def guest_test(writes):
    """`writes` MB/s, at random places of the disk's data."""
    if not writes:
        return "test=pattern fill=random size=32M rate=1"
    return f"test=blk mode=bench op=write block=256k depth=1 size={DATA} rate={writes} seconds=3600"


def make_disk(path, data=DATA):
    with open(path, "wb") as file:
        for _ in range(data >> 20):
            file.write(os.urandom(1 << 20))
        file.truncate(SIZE)
        os.fsync(file.fileno())


def with_images(hosts, side):
    """ferry with the image store of that host."""
    return ["env", f"FERRY_IMAGE_DIR={hosts.folder}/images-{side}", FERRY]


def import_image(hosts):
    """Gives both hosts an image of the size of Debian's. Returns its path on the first."""
    path = os.path.join(hosts.folder, "image")
    make_disk(path, DATA // 2)
    with open(path, "r+b") as file:
        file.seek(510)
        file.write(b"\x55\xaa")  # a boot sector
    for side in (0, 1):
        run(*with_images(hosts, side), "image", "import", "--quiet", path, limit=MOVE_LIMIT)
    return json.loads(run(*with_images(hosts, 0), "image", "ls", "--format", "json"))[0]["path"]


def own_disk(hosts):
    make_disk(path := os.path.join(hosts.folder, "disk"))
    return ["--disk", path]


def fresh_disk(hosts):
    return ["--disk", f"{hosts.folder}/disk,base={import_image(hosts)}"]


def ferry_move(hosts, keys, source, target):
    said = os.path.join(hosts.folder, f"said-{target}")
    with open(said, "w", encoding="utf-8") as out:
        hosts.start(target, *with_images(hosts, target), "receive", "--runtime-dir", hosts.sides[target], "--listen", f"tls://{ADDRESSES[target]}:0",
                    "--allow-images", *keys, stdout=out, stderr=out)
    place = wait_for(said, r"listening at (\S+)\n")[0].group(1)
    warm_memory(f"{DATA >> 20}M")  # for the target's page cache
    status = json.loads(run(*hosts.command(
        source, FERRY, "migrate", "bench", place, "--runtime-dir", hosts.sides[source], *keys, "--disks", "copy",
        "--format", "json"), limit=MOVE_LIMIT))
    return {"total_ms": status["elapsed_ms"], "downtime_ms": status["downtime_us"] / 1000, "sent_mb": status["bytes"] / 1e6,
            "link_share": status["bytes"] * 8000 / status["elapsed_ms"] / RATE}


def ferry(writes, back=False, disk_options=own_disk):
    hosts = Hosts(RATE)
    try:
        keys = certificates(hosts.folder)
        disk = disk_options(hosts)
        run(*hosts.command(0, *with_images(hosts, 0), "run", "--name", "bench", "--detach", "--runtime-dir", hosts.sides[0], "--kernel", GUEST,
                           "--append", guest_test(writes), "--memory", MEMORY, *disk))
        wait_for(os.path.join(hosts.sides[0], "bench/console.log"), READY)
        result = ferry_move(hosts, keys, 0, 1)
        return ferry_move(hosts, keys, 1, 0) if back else result
    finally:
        for side in hosts.sides:
            subprocess.run([FERRY, "kill", "bench", "--runtime-dir", side], capture_output=True, timeout=LIMIT, check=False)
        hosts.close()


def qemu(writes):
    """The time is that of libvirt's call: QEMU's own messages of a migration begin only after the disk's copy."""
    hosts = Hosts(RATE)
    try:
        certificates(hosts.folder)
        daemons = Daemons(hosts, tls=True)
        make_disk(daemons.disks[0])
        make_disk(daemons.disks[1], 0)
        daemons.start(guest_test(writes), MEMORY, disk=True)
        wait_for(daemons.consoles[0], READY)
        warm_memory(f"{DATA >> 20}M")
        stats = daemons.move(copy_storage=1, tls=1, tls_name="host")
        return {"total_ms": stats["call_ms"], "downtime_ms": stats["downtime"]}
    finally:
        hosts.close()


def case(name, writes, downtime_ms, **more):
    return Case(name, f"A migration over 1 Gbit/s with TLS, of a guest that writes {writes} MB/s to a local disk with "
                f"{DATA >> 20} MiB of data", [
                    Metric("total_ms", "ms", goal=(1, "qemu")), Metric("downtime_ms", "ms", goal=downtime_ms),
                    Metric("sent_mb", "MB sent"), Metric("link_share", "of the link")],
                {"ferry": lambda: ferry(writes), **more, "qemu": lambda: qemu(writes)}, rounds=5)


CASES = [case("migrate-disk", 0, 20, **{"ferry, back": lambda: ferry(0, back=True)}), case("migrate-disk-25", 25, 50),
         case("migrate-disk-100", 100, None),
         Case("migrate-disk-fresh", f"The same for a new machine from an image with {DATA >> 21} MiB of data, which the target has",
              [Metric("total_ms", "ms"), Metric("sent_mb", "MB sent")],
              {"ferry": lambda: ferry(0, disk_options=fresh_disk), "without a disk": lambda: ferry(0, disk_options=lambda _: [])},
              rounds=5)]
