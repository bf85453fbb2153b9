"""Migration with a local disk over 1 Gbit/s with TLS, compared with QEMU."""

import json
import os

import peers
from harness import ANY_GUEST, Case, Metric, sized
from host_memory import warm_memory
from link import ADDRESSES, Hosts, wait_for
from qemu_monitor import TLS, Qemu

RATE = 1_000_000_000  # bit/s
SIZE, DATA = sized(10 << 30, 64 << 20), int(os.environ.get("BENCH_DISK_DATA_MIB", sized(2048, 8))) << 20
MEMORY = "128M"
READY = r"(pattern|blk bench) ready"


def guest_test(writes):
    """The guest writes `writes` MB/s at random offsets within the disk's data."""
    if not writes:
        return "test=pattern fill=random size=32M rate=1"
    return f"test=blk mode=bench op=write block=256k depth=1 size={DATA} rate={writes} seconds=3600"


def make_disk(path, data=DATA):
    with open(path, "wb") as file:
        for _ in range(data >> 20):
            file.write(os.urandom(1 << 20))
        file.truncate(SIZE)
        os.fsync(file.fileno())


def import_image(hosts):
    """Gives both hosts an image of the size of Debian's. Returns its path on the first."""
    path = os.path.join(hosts.folder, "image")
    make_disk(path, DATA // 2)
    with open(path, "r+b") as file:
        file.seek(510)
        file.write(b"\x55\xaa")  # a boot sector
    for side in (0, 1):
        hosts.ferry(side, "image", "import", "--quiet", path)
    return json.loads(hosts.ferry(0, "image", "ls", "--format", "json"))[0]["path"]


def own_disk(hosts):
    make_disk(path := os.path.join(hosts.folder, "disk"))
    return ["--disk", path]


def fresh_disk(hosts):
    return ["--disk", f"{hosts.folder}/disk,base={import_image(hosts)}"]


def migrate_to(hosts, index):
    migrate = hosts.receive(index, "--allow-images", tls=True)
    with warm_memory(DATA):  # for the destination's page cache
        status = migrate("--disks", "copy")
    return {"total_ms": status["elapsed_ms"], "downtime_ms": status["downtime_us"] / 1000, "sent_mb": status["bytes"] / 1e6,
            "link_use": 100 * status["bytes"] * 8000 / status["elapsed_ms"] / RATE}


def ferry(writes, back=False, disk_options=own_disk):
    with Hosts(RATE) as hosts:
        hosts.start_machine(guest_test(writes), MEMORY, *disk_options(hosts))
        wait_for(hosts.console(0), READY)
        result = migrate_to(hosts, 1)
        return migrate_to(hosts, 0) if back else result


def start_qemu(hosts, index, writes):
    make_disk(path := os.path.join(hosts.sides[index], "disk"), 0 if index else DATA)
    command = peers.qemu(peers.MICROVM_PCI, guest_test(writes), MEMORY, [
        "-blockdev", f"driver=file,filename={path},node-name=disk,discard=unmap", "-device", "virtio-blk-pci,drive=disk"])
    return Qemu(hosts, index, command, tls=True, capabilities=["pause-before-switchover"])


def qemu(writes, copy_mode):
    """Follows `virsh migrate --copy-storage-all`, which mirrors the disk over NBD and then migrates the RAM."""
    with Hosts(RATE) as hosts:
        source, destination = (start_qemu(hosts, index, writes) for index in (0, 1))
        address = {"host": ADDRESSES[1], "port": "10809"}
        destination.call("nbd-server-start", {"addr": {"type": "inet", "data": address}, "tls-creds": "tls"})
        destination.call("block-export-add", {"type": "nbd", "id": "export", "node-name": "disk", "writable": True})
        source.call("blockdev-add", {"driver": "nbd", "node-name": "copy", "server": {"type": "inet", **address},
                                     "export": "disk", "discard": "unmap", **TLS})
        wait_for(source.console, READY)

        def finish_mirror():
            source.call("block-job-cancel", {"device": "mirror"})  # completes a mirror that is ready
            source.time_of("BLOCK_JOB_COMPLETED")

        with warm_memory(DATA):
            source.call("blockdev-mirror", {"job-id": "mirror", "device": "disk", "target": "copy", "sync": "full",
                                            "copy-mode": copy_mode})
            started = source.time_of("JOB_STATUS_CHANGE", "created")
            source.time_of("BLOCK_JOB_READY")
            return source.migrate(destination, started, finish_mirror)


def case(name, writes, downtime_ms, **more):
    return Case(name, f"Migrating a local disk with {DATA >> 20} MiB of data over 1 Gbit/s while the guest writes {writes} MB/s", [
                    Metric("total_ms", "ms", goal=(1, "qemu*")), Metric("downtime_ms", "ms", goal=downtime_ms),
                    Metric("sent_mb", "MB"), Metric("link_use", "%")],
                {"ferry": lambda: ferry(writes), **more, "qemu": lambda: qemu(writes, "background"),
                 "qemu write-blocking": lambda: qemu(writes, "write-blocking")}, guest=ANY_GUEST, rounds=5)


CASES = [case("migrate-disk", 0, 20, **{"ferry, back": lambda: ferry(0, back=True)}), case("migrate-disk-25", 25, 50),
         case("migrate-disk-100", 100, None),
         Case("migrate-disk-fresh", f"Migrating a new machine whose image ({DATA >> 21} MiB of data) is already on the destination",
              [Metric("total_ms", "ms"), Metric("sent_mb", "MB")],
              {"ferry": lambda: ferry(0, disk_options=fresh_disk), "without a disk": lambda: ferry(0, disk_options=lambda _: [])},
              guest=ANY_GUEST, rounds=5)]
