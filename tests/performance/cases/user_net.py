"""`--net user` beside plain passt. This computer's kernel is the guest (tests/lib/user_network.py), so the figures are those
of the network's processes, without a virtio device."""

import os
import re
import resource
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

import peers
from harness import NO_GUEST, Case, Metric, Unavailable

sys.path.append(str(Path(__file__).parents[2] / "lib"))
from user_network import PUBLIC, Guest, echo, make_host_and_lan  # pylint: disable=wrong-import-position

WIRE = os.path.join(os.path.dirname(peers.FERRY), "tests/machine/devices/user_wire")
SECONDS, TRIPS, QUIET = 3, 3000, 1000
ECHO_PORT, SOURCE_PORT, SINK_PORT, QUIET_PORT = 7, 19, 9, 10
BLOCK = bytes(1 << 20)
state = {}


def send_forever(connection):
    while True:
        connection.sendall(BLOCK)


def count_bytes(connection):
    """Returns the rate in Gbit/s at which bytes arrive."""
    buffer, count, begin = bytearray(len(BLOCK)), 0, time.monotonic()
    while time.monotonic() < begin + SECONDS:
        count += connection.recv_into(buffer)
    return count * 8e-9 / (time.monotonic() - begin)


def round_trip_us(guest):
    times = []
    with guest.connect(PUBLIC, ECHO_PORT) as connection:
        for _ in range(TRIPS):
            begin = time.monotonic()
            connection.send(b"x")
            connection.recv(1)
            times.append(time.monotonic() - begin)
    return sorted(times)[TRIPS // 2] * 1e6


def anonymous_kib(processes):
    return sum(int(re.search(r"RssAnon:\s+(\d+)", (process / "status").read_text())[1]) for process in processes)


def measure(guest, processes):
    round_trip_us(guest)  # the network's processes have started by now
    figures = {"idle_kib": anonymous_kib(processes()), "round_trip_us": round_trip_us(guest)}
    with state["lan"].listen(PUBLIC, QUIET_PORT) as listener:
        quiet = [end for _ in range(QUIET) for end in (guest.connect(PUBLIC, QUIET_PORT), listener.accept()[0])]
        figures |= {"kib_with_1000": anonymous_kib(processes()), "round_trip_with_1000_us": round_trip_us(guest)}
        for end in quiet:
            end.close()
    with guest.connect(PUBLIC, SOURCE_PORT) as connection:
        figures["download"] = count_bytes(connection)
    with state["lan"].listen(PUBLIC, SINK_PORT) as listener, guest.connect(PUBLIC, SINK_PORT) as connection:
        with subprocess.Popen(["cat", "/dev/zero"], stdout=blocking(connection), stderr=subprocess.DEVNULL) as sender:
            with listener.accept()[0] as sink:
                figures["upload"] = count_bytes(sink)
            sender.kill()
    return figures


def blocking(connection):
    connection.setblocking(True)
    return connection.fileno()


def find_host():
    if os.geteuid() != 0:
        raise Unavailable("network namespaces want root")
    if not state:
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
        state["host"], state["lan"] = make_host_and_lan()
        state["lan"].serve(PUBLIC, ECHO_PORT, echo)
        state["lan"].serve(PUBLIC, SOURCE_PORT, send_forever)
    return state["host"]


def ferry(wire=WIRE):
    with Guest(find_host(), [wire]) as guest:
        return measure(guest, lambda: guest.helpers().values())


def passt():
    if not shutil.which("passt"):
        raise Unavailable("passt is not installed")
    ours, theirs = socket.socketpair()
    with find_host().entered(), theirs:
        process = subprocess.Popen(["passt", "--foreground", "--quiet", "--fd", str(theirs.fileno()), "--address", "10.0.2.15",
                                    "--gateway", "10.0.2.2"], pass_fds=[theirs.fileno()], stderr=subprocess.DEVNULL)
    try:
        with ours, Guest(find_host(), [WIRE], wire=ours) as guest:
            return measure(guest, lambda: [Path("/proc", str(process.pid))])
    finally:
        process.kill()
        process.wait()


CASES = [Case("user-net", "The default network: one TCP connection in each direction, round trips, and anonymous memory", [
    Metric("download", "Gbit/s", goal=(1, "passt"), at_least=True), Metric("upload", "Gbit/s", goal=(0.4, "passt"), at_least=True),
    Metric("round_trip_us", "us"), Metric("round_trip_with_1000_us", "us"),
    Metric("idle_kib", "KiB", goal=1536), Metric("kib_with_1000", "KiB", goal=32768),
], {"ferry": ferry, "passt": passt}, guest=NO_GUEST, rounds=5)]
