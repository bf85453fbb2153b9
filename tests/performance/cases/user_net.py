"""Compares `--net user` with two versions of passt, and with a direct TCP connection.

The host's kernel plays the guest (tests/lib/user_network.py), so these cases measure the network's processes without a virtio device.
"""

import contextlib
import functools
import os
import re
import resource
import shutil
import socket
import statistics
import subprocess
import time
from pathlib import Path

from harness import BUILD, NO_GUEST, ROOT, Case, Metric, Unavailable, output_of, sized
from user_network import PUBLIC, Guest, echo, in_background, make_host_and_lan

WIRE = os.path.join(BUILD, "tests/machine/devices/user_wire")
PASST_SUITES = "trixie,trixie-backports"
WARM_UP_SECONDS, SECONDS = sized((0.1, 0.6), (0.01, 0.05))
TRIPS, IDLE_CONNECTIONS = sized((2000, 1000), (10, 10))
ECHO_PORT = 7
BLOCK = bytes(1 << 20)


@functools.cache
def host_and_lan():
    if os.geteuid() != 0:
        raise Unavailable("network namespaces require root")
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    host, lan = make_host_and_lan()
    lan.serve(PUBLIC, ECHO_PORT, echo)
    return host, lan


@functools.cache
def newest_passt():
    """Returns the command for a private copy of Debian's newest passt, which needs its own C library."""
    package, libc = (output_of(os.path.join(ROOT, "scripts/debian-package"), name, "--from", PASST_SUITES) for name in ("passt", "libc6"))
    if not package or not libc:
        raise Unavailable(f"cannot download passt from {PASST_SUITES}")
    libraries = f"{libc}/usr/lib/x86_64-linux-gnu"
    # When it's started through the loader, passt can't find its faster build automatically.
    build = "passt.avx2" if "avx2" in Path("/proc/cpuinfo").read_text().split() else "passt"
    return [f"{libraries}/ld-linux-x86-64.so.2", "--library-path", libraries, f"{package}/usr/bin/{build}"]


# ---- the subjects: each yields the client's namespace and the /proc directories of the network's processes ----


@contextlib.contextmanager
def ferry(wire=WIRE):
    with Guest(host_and_lan()[0], [wire]) as guest:
        guest.connect(PUBLIC, ECHO_PORT).close()  # waits for the processes to start
        yield guest, list(guest.helpers().values())


@contextlib.contextmanager
def run_passt(command):
    host = host_and_lan()[0]
    ours, theirs = socket.socketpair()
    theirs.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)  # same as ferry; with the default, older versions stall
    with host.entered(), theirs:
        process = subprocess.Popen([*command, "--foreground", "--quiet", "--fd", str(theirs.fileno()), "--address", "10.0.2.15",
                                    "--gateway", "10.0.2.2"], pass_fds=[theirs.fileno()], stderr=subprocess.DEVNULL)
    try:
        with ours, Guest(host, [WIRE], wire=ours) as guest:
            yield guest, [Path("/proc", str(process.pid))]
    finally:
        process.kill()
        process.wait()


def passt_installed():
    if not shutil.which("passt"):
        raise Unavailable("passt isn't installed (scripts/setup bench)")
    return run_passt(["passt"])


@contextlib.contextmanager
def passt_newest():
    """With a larger send buffer in the guest, this version loses segments and its uploads stall."""
    with run_passt(newest_passt()) as (guest, processes):
        guest.shell("echo 4096 524288 524288 >/proc/sys/net/ipv4/tcp_wmem")
        yield guest, processes


@contextlib.contextmanager
def bare_tcp():
    yield host_and_lan()[0], []


# ---- the measurements ----


def cpu_ns(processes):
    return sum(int(thread.read_text().split()[0]) for process in processes for thread in process.glob("task/*/schedstat"))


def anonymous_kib(processes):
    return sum(int(re.search(r"RssAnon:\s+(\d+)", (process / "status").read_text())[1]) for process in processes)


@contextlib.contextmanager
def connection_from(namespace):
    with host_and_lan()[1].listen(PUBLIC, 0) as listener:
        client, server = namespace.connect(*listener.getsockname()), listener.accept()[0]
    with client, server:
        yield client, server


def send_forever(connection):
    while True:
        connection.sendall(BLOCK)


def receive_for(connection, seconds):
    """Returns the number of bytes that arrived, and how long that really took."""
    buffer, count, start = bytearray(len(BLOCK)), 0, time.monotonic()
    while not count or time.monotonic() < start + seconds:
        if not (received := connection.recv_into(buffer)):
            raise RuntimeError("the connection closed during the transfer")
        count += received
    return count, time.monotonic() - start


def throughput(namespace, processes):
    figures = {}
    for direction in "upload", "download":
        with connection_from(namespace) as ends:
            sender, receiver = ends if direction == "upload" else reversed(ends)
            sender.setblocking(True)
            thread = in_background(send_forever, sender)
            receive_for(receiver, WARM_UP_SECONDS)
            before = cpu_ns(processes)
            count, seconds = receive_for(receiver, SECONDS)
            figures[direction] = count * 8e-9 / seconds
            if processes:
                figures[f"{direction}_cpu"] = (cpu_ns(processes) - before) / count
            sender.shutdown(socket.SHUT_RDWR)
            thread.join()
    return figures


def round_trip_us(namespace):
    times = []
    with namespace.connect(PUBLIC, ECHO_PORT) as connection:
        for _ in range(TRIPS):
            start = time.monotonic()
            connection.send(b"x")
            connection.recv(1)
            times.append(time.monotonic() - start)
    return statistics.median(times) * 1e6


def latency_and_memory(namespace, processes):
    latency, memory = {"round_trip_us": round_trip_us(namespace)}, {"idle_kib": anonymous_kib(processes)}
    with contextlib.ExitStack() as stack:
        for _ in range(IDLE_CONNECTIONS):
            stack.enter_context(connection_from(namespace))
        latency["round_trip_with_1000_us"], memory["kib_with_1000"] = round_trip_us(namespace), anonymous_kib(processes)
    return latency | memory if processes else latency


def case(name, title, measure, metrics):
    def run(subject):
        with subject() as network:
            return measure(*network)

    subjects = {"ferry": ferry, "passt installed": passt_installed, "passt newest": passt_newest, "bare TCP": bare_tcp}
    return Case(name, title, metrics, {label: functools.partial(run, subject) for label, subject in subjects.items()}, guest=NO_GUEST)


CASES = [
    case("user-net", "Default network: throughput and CPU time of a single TCP connection", throughput, [
        Metric("upload", "Gbit/s", goal=(0.5, "passt*"), at_least=True), Metric("upload_cpu", "ns per byte"),
        Metric("download", "Gbit/s", goal=(1, "passt*"), at_least=True), Metric("download_cpu", "ns per byte")]),
    case("user-net-latency", "Default network: round-trip time and memory, with and without 1,000 idle connections", latency_and_memory, [
        Metric("round_trip_us", "µs"), Metric("round_trip_with_1000_us", "µs"),
        Metric("idle_kib", "KiB", goal=1536), Metric("kib_with_1000", "KiB", goal=32768)]),
]
