"""Migrations with a local disk over 1 Gbit/s, beside QEMU, which mirrors the disk to an NBD server of the target."""

import json
import os
import socket
import subprocess
import time

import peers
from harness import FERRY, GUEST, LIMIT, Case, Metric
from link import ADDRESSES, Hosts, run, wait_for

RATE = 1_000_000_000  # bits a second
SIZE, DATA = 4 << 30, 512 << 20
GUEST_TEST = "test=pattern fill=random size=32M rate=1"
READY = r"pattern ready"
MOVE_LIMIT = 200  # seconds


def make_disk(path, data=DATA):
    with open(path, "wb") as file:
        for _ in range(data >> 20):
            file.write(os.urandom(1 << 20))
        file.truncate(SIZE)
        os.fsync(file.fileno())


def ferry_move(hosts, source, target):
    said = os.path.join(hosts.folder, f"said-{target}")
    with open(said, "w", encoding="utf-8") as out:
        hosts.start(target, FERRY, "receive", "--runtime-dir", hosts.sides[target], "--listen", f"tcp://{ADDRESSES[target]}:0",
                    "--token", "bench", stdout=out, stderr=out)
    place = wait_for(said, r"listening at (\S+)\n")[0].group(1)
    status = json.loads(run(*hosts.command(
        source, FERRY, "migrate", "bench", place, "--runtime-dir", hosts.sides[source], "--token", "bench", "--disks", "copy",
        "--format", "json"), limit=MOVE_LIMIT))
    return {"total_ms": status["elapsed_ms"], "downtime_ms": status["downtime_us"] / 1000, "sent_mb": status["bytes"] / 1e6}


def ferry(back):
    hosts = Hosts(RATE)
    try:
        disk = os.path.join(hosts.folder, "disk")
        make_disk(disk)
        run(*hosts.command(0, FERRY, "run", "--name", "bench", "--detach", "--runtime-dir", hosts.sides[0], "--kernel", GUEST,
                           "--append", GUEST_TEST, "--memory", "128M", "--disk", disk))
        wait_for(os.path.join(hosts.sides[0], "bench/console.log"), READY)
        result = ferry_move(hosts, 0, 1)
        return ferry_move(hosts, 1, 0) if back else result
    finally:
        for side in hosts.sides:
            subprocess.run([FERRY, "kill", "bench", "--runtime-dir", side], capture_output=True, timeout=LIMIT, check=False)
        hosts.close()


class Qemu:
    """One QEMU with its disk, and its monitor."""

    def __init__(self, hosts, index, *options):
        disk, monitor = (os.path.join(hosts.folder, f"{name}-{index}") for name in ("disk", "monitor"))
        make_disk(disk, 0 if index else DATA)
        self.console = os.path.join(hosts.folder, f"console-{index}")
        command = peers.qemu(peers.MICROVM, GUEST_TEST, options=[
            "-blockdev", f"driver=raw,node-name=disk,file.driver=file,file.filename={disk}", "-device",
            "virtio-blk-device,drive=disk", "-qmp", f"unix:{monitor},server=on,wait=off", *options])
        with open(self.console, "w", encoding="utf-8") as out:
            hosts.start(index, *command, stdout=out, stderr=out)
        self.socket = socket.socket(socket.AF_UNIX)
        give_up = time.monotonic() + LIMIT
        while self.socket.connect_ex(monitor) and time.monotonic() < give_up:
            time.sleep(0.02)
        self.lines = self.socket.makefile()
        self.lines.readline()
        self.do("qmp_capabilities")

    def do(self, command, **arguments):
        names = {name.replace("_", "-"): value for name, value in arguments.items()}
        self.socket.sendall(json.dumps({"execute": command, "arguments": names}).encode())
        for line in self.lines:
            answer = json.loads(line)
            if "error" in answer:
                raise RuntimeError(f"{command}: {answer['error']['desc']}")
            if "return" in answer:
                return answer["return"]
        raise RuntimeError(f"QEMU ended at {command}")

    def wait(self, command, done):
        give_up = time.monotonic() + MOVE_LIMIT
        while time.monotonic() < give_up:
            answer = self.do(command)
            if done(answer):
                return answer
            time.sleep(0.002)
        raise RuntimeError(f"QEMU: {command} never changed")


def qemu():
    hosts = Hosts(RATE)
    try:
        source, target = Qemu(hosts, 0), Qemu(hosts, 1, "-incoming", "defer")
        wait_for(source.console, READY)
        target.do("migrate-incoming", uri=f"tcp:{ADDRESSES[1]}:49152")
        target.do("nbd-server-start", addr={"type": "inet", "data": {"host": ADDRESSES[1], "port": "10809"}})
        target.do("block-export-add", type="nbd", id="disk", node_name="disk", writable=True)
        began = time.monotonic()
        source.do("blockdev-add", driver="nbd", node_name="copy", export="disk",
                  server={"type": "inet", "host": ADDRESSES[1], "port": "10809"})
        source.do("blockdev-mirror", job_id="copy", device="disk", target="copy", sync="full")
        source.wait("query-block-jobs", lambda jobs: jobs and jobs[0]["ready"])
        source.do("migrate-set-capabilities", capabilities=[{"capability": "pause-before-switchover", "state": True}])
        source.do("migrate-set-parameters", max_bandwidth=0)
        source.do("migrate", uri=f"tcp:{ADDRESSES[1]}:49152")
        source.wait("query-migrate", lambda state: state["status"] == "pre-switchover")
        source.do("block-job-cancel", device="copy")
        source.wait("query-block-jobs", lambda jobs: not jobs)
        target.do("nbd-server-stop")
        source.do("migrate-continue", state="pre-switchover")
        state = source.wait("query-migrate", lambda state: state["status"] in ("completed", "failed"))
        return {"total_ms": (time.monotonic() - began) * 1000, "downtime_ms": state["downtime"]}
    finally:
        hosts.close()


CASES = [Case("migrate-disk", "A migration of an idle guest with a local disk that has 512 MiB of data, over 1 Gbit/s", [
    Metric("total_ms", "ms", goal=(1, "qemu")), Metric("downtime_ms", "ms", goal=20), Metric("sent_mb", "MB sent")], {
        "ferry": lambda: ferry(False),
        "ferry, back": lambda: ferry(True),
        "qemu": qemu,
    }, rounds=3)]
