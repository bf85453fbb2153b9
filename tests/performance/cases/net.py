"""Measures virtio-net on taps in a private network namespace, between two machines or between a machine and the host.

QEMU is measured with and without vhost-net, which moves its data path into the host's kernel.
"""

import functools
import os
import re
import select
import subprocess

import peers
from harness import FULL_KVM, Case, Guest, Metric, Unavailable

SECONDS = 1  # the shortest run that the guest supports
UDP_HEADERS, TCP_HEADERS = 42, 54  # in bytes, including Ethernet and IPv4
HOST, NEAR, FAR = "10.97.0.1", "10.97.0.2", "10.97.0.3"
TAPS = ("fb0", "fb1")
state = {}


def inside(*command):
    return [*peers.inside_network(state["holder"].pid), *command]


def begin():
    """Creates a bridge with an address and two taps."""
    state["holder"] = peers.network_holder()
    commands = ["link set lo up", "link add fb type bridge", f"address add {HOST}/24 dev fb", "link set fb up"]
    for tap in TAPS:
        commands += [f"tuntap add {tap} mode tap vnet_hdr", f"link set {tap} master fb up"]
    subprocess.run(inside("ip", "-batch", "-"), input="\n".join(commands) + "\n", text=True, check=True)
    if os.environ.get("LAB_HOST"):  # the lab doesn't load this module on demand
        subprocess.run(["modprobe", "vhost_net"], check=True)


def end():
    if holder := state.pop("holder", None):
        holder.kill()
        holder.wait()


def ferry(append, tap):
    return peers.ferry(append, options=["--net", f"tap={TAPS[tap]}"])


def qemu(append, tap, vhost="off"):
    if vhost == "on" and not os.path.exists("/dev/vhost-net"):
        raise Unavailable("this host doesn't have vhost-net")
    return peers.qemu(peers.MICROVM_PCI, append, options=[
        "-netdev", f"tap,id=net,ifname={TAPS[tap]},script=no,downscript=no,vhost={vhost}",
        "-device", f"virtio-net-pci,netdev=net,romfile=,mac=52:54:00:97:00:0{tap + 2}"])


def numbers(guest, pattern):
    found = [line for line in guest.output.splitlines() if re.search(pattern, line)]
    if not found:
        raise RuntimeError(f"{' '.join(guest.command)}: no output matches {pattern!r}: {guest.last_output()}")
    return {name.decode(): int(value) for name, value in re.findall(rb"(\w+)=(\d+)", found[-1])}


def start(command_of, append, tap, address):
    guest = Guest(["/usr/bin/env", *inside(*command_of(f"test=net ip={address} {append}", tap))])
    try:
        guest.wait_for(rb"net ready")
    except RuntimeError:
        guest.kill()
        raise
    return guest


def bulk(command_of, load):
    """Sends from one machine to the other. The rate is measured at the receiver, from its first frame to its last."""
    receiver = start(command_of, "mode=receive", 1, FAR)
    try:
        sender = start(command_of, f"mode=send peer={FAR} gateway={FAR} seconds={SECONDS} {load}", 0, NEAR)
        sender.finish()
        sent = numbers(sender, rb"result=pass")
        receiver.wait_for(rb"net receive frames=\d+.*\n")
        # The receiver reports once a second for as long as frames arrive, so only silence shows that a report is final.
        while select.select([receiver.out], [], [], 1.5)[0] and receiver.read():
            pass
    finally:
        receiver.kill()
    got = numbers(receiver, rb"net receive frames=")
    cpu = sum(g.usage.ru_utime + g.usage.ru_stime for g in (sender, receiver))
    # The receiver counts whole frames, and the sender only their payload.
    payload = got["bytes"] - got["frames"] * (TCP_HEADERS if sent["gso"] else UDP_HEADERS)
    return {"mb_per_s": got["bytes"] / got["us"], "arrived_percent": 100 * payload / max(1, sent["frames"] * sent["size"]),
            "cpu_us_per_mb": cpu * 1e12 / max(1, got["bytes"])}


def round_trip(command_of, peer, load):
    echo = start(command_of, "mode=echo", 1, FAR) if peer == FAR else None
    try:
        asking = start(command_of, f"mode=rtt peer={peer} gateway={peer} lost=1000 seconds={SECONDS} {load}", 0, NEAR)
        asking.finish()
    finally:
        if echo:
            echo.kill()
    found = numbers(asking, rb"result=pass")
    return {"trips_per_second": found["count"] / SECONDS, "p50_us": found["p50_us"], "p99_us": found["p99_us"],
            "cpu_us_per_trip": (asking.usage.ru_utime + asking.usage.ru_stime) * 1e6 / found["count"]}


BULK = [Metric("mb_per_s", "MB/s", goal=(1.3, "qemu*"), at_least=True), Metric("arrived_percent", "%"),
        Metric("cpu_us_per_mb", "µs")]
TRIP = [Metric("trips_per_second", "round trips/s", goal=(1.3, "qemu*"), at_least=True), Metric("p50_us", "µs"), Metric("p99_us", "µs"),
        Metric("cpu_us_per_trip", "µs")]


def case(name, title, metrics, measure, *arguments, **options):
    commands = {"ferry": ferry, "qemu": qemu, "qemu vhost": functools.partial(qemu, vhost="on")}
    subjects = {subject: functools.partial(measure, command_of, *arguments) for subject, command_of in commands.items()}
    return Case(f"net-{name}", f"Network: {title}", metrics, subjects, rounds=5, begin=begin, end=end, **options)


CASES = [
    case("bulk", "1,400-byte datagrams between two machines on a bridge", BULK, bulk, ""),
    # Hosts with a partial KVM have no vhost-net, so they run this case in the lab.
    case("bulk-vhost", "1,400-byte datagrams on a host that has vhost-net", BULK, bulk, "", guest=FULL_KVM),
    case("bulk-tso", "TCP segments of up to 64 KiB between two machines on a bridge", BULK, bulk, "gso=1"),
    case("rtt", "64-byte round trips between two machines", TRIP, round_trip, FAR, ""),
    case("rtt-host", "64-byte pings from a machine to its host", TRIP, round_trip, HOST, "proto=icmp"),
]
