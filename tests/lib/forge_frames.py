#!/usr/bin/env python3
"""forge_frames.py forged|ports|fragments|routed|lies|flood SENDER RECEIVER [ADDRESS:PORT]...: plays a guest, by writing to its machine's tap.

SENDER and RECEIVER are "PID,MAC,ADDRESS" of machines with one NIC. Prints the names of the frames that have reached the
receiver's tap. `routed` sends to the gateway, whose MAC address is that of RECEIVER, and watches all interfaces in the
network namespace of that PID. An honest frame comes last, so its arrival shows that the others were dropped.
`lies` asks ARP for the host's address, sends an ICMP error about its connection to ADDRESS, and prints what has worked.
`flood` starts 70,000 flows through the gateway. Its last argument is `tcp` or `udp`.

forge_frames.py sent|received SENDER RECEIVER [RULE]...: generates frames, and prints those for which the filter and a model
of it disagree. For `sent`, the rule `any-address` says that the network has no DHCP. For `received`, the rules are those of `open=`."""

import ctypes
import fcntl
import ipaddress
import itertools
import os
import socket
import struct
import subprocess
import sys
import types

PIDFD_GETFD, TUNGETIFF, TUNGETDEVNETNS, ETH_P_ALL = 438, 0x800454D2, 0x54E3, 3
OTHER = bytes.fromhex("020000000099")
libc = ctypes.CDLL(None, use_errno=True)
BATCH = 32  # so many frames fit into the queue of a socket
MARK = os.urandom(8).hex().encode()


def machine(text):
    pid, mac, address = text.split(",")
    return types.SimpleNamespace(pid=int(pid), mac=bytes.fromhex(mac.replace(":", "")), ip=socket.inet_aton(address))


def tap_of(pid):
    number = next(n for n in os.listdir(f"/proc/{pid}/fd") if os.path.realpath(f"/proc/{pid}/fd/{n}") == "/dev/net/tun")
    tap = libc.syscall(PIDFD_GETFD, os.pidfd_open(pid), int(number), 0)
    assert tap >= 0, os.strerror(ctypes.get_errno())
    return tap


me, peer = machine(sys.argv[2]), machine(sys.argv[3])
TAIL = bytes(48)  # the end of each frame, for its mark and its name


def ether(kind, body, source=me.mac, target=peer.mac):
    return target + source + struct.pack("!H", kind) + body


def ip(protocol, body, source=me.ip, target=peer.ip, offset=0):
    head = struct.pack("!BBHIBBH4s4s", 0x45, 0, 20 + len(body), offset // 8, 64, protocol, 0, source, target)
    return head[:10] + struct.pack("!H", -sum(struct.unpack("!10H", head)) % 0xFFFF) + head[12:] + body


def udp(port, body=b"", source_port=4000, **addresses):
    return ip(17, struct.pack("!4H", source_port, port, 8 + len(body + TAIL), 0) + body + TAIL, **addresses)


def tcp(port, flags):
    return ether(0x800, ip(6, struct.pack("!HHIIBBHI", 4000, port, 1, 1, 0x50, flags, 1000, 0) + TAIL))


def arp(mac, address):
    return ether(0x806, struct.pack("!HHBBH", 1, 0x800, 6, 4, 2) + mac + address + peer.mac + peer.ip + TAIL)


def icmp6(kind):
    return ether(0x86DD, ip6(58, bytes([kind]) + bytes(23) + TAIL))


def dhcp_request(mac):
    return ether(0x800, udp(67, b"\1\1\6\0" + bytes(24) + mac, 68))


def forged():
    gateway = me.ip[:3] + b"\1"
    return {
        "own-arp": arp(me.mac, me.ip),
        "own-dhcp": dhcp_request(me.mac),
        "mac": ether(0x800, udp(9), source=OTHER),
        "ip": ether(0x800, udp(9, source=gateway)),
        "arp-ip": arp(me.mac, gateway),
        "arp-mac": arp(OTHER, me.ip),
        "dhcp-answer": ether(0x800, udp(68, source_port=67)),
        "dhcp-request": dhcp_request(peer.mac),
        "neighbour": icmp6(136),
        "router": icmp6(134),
        "vlan": ether(0x8100, b"\0\0\x08\0" + udp(9)),
        "two-vlans": ether(0x88A8, b"\0\5\x81\0\0\6\x08\0" + udp(9)),
        # By default, a bridge learns the source of this frame without asking the packet filter.
        "lldp": ether(0x88CC, TAIL, source=OTHER, target=bytes.fromhex("0180c200000e")),
    }


def ports():
    return {"tcp22": tcp(22, 2), "tcp80": tcp(80, 2), "tcp-answer": tcp(80, 0x12), "udp53": ether(0x800, udp(53)),
            "udp123": ether(0x800, udp(123))}


def fragments():
    return {f"offset{offset}": ether(0x800, ip(6, TAIL, offset=offset)) for offset in (8, 1400)}


def routed():
    targets = {text: text.split(":") for text in sys.argv[4:]}
    return {text: ether(0x800, udp(int(port), source_port=600, target=socket.inet_aton(address)))
            for text, (address, port) in targets.items()}


def lies():
    assert libc.setns(os.open(f"/proc/{peer.pid}/ns/net", os.O_RDONLY), 0) == 0
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    tap, other, gateway = tap_of(me.pid), socket.inet_aton(sys.argv[4]), me.ip[:3] + b"\1"
    flow = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    flow.bind((socket.inet_ntoa(peer.ip), 0))
    flow.sendto(b"x", (sys.argv[4], 9))
    watch = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
    watch.settimeout(30)
    quoted = ip(17, struct.pack("!4H", flow.getsockname()[1], 9, 1408, 0) + bytes(1400), peer.ip, other)[:28]
    error = b"\3\4\0\0\0\0" + struct.pack("!H", 1400) + quoted
    checksum = struct.pack("!H", -sum(struct.unpack("!18H", error)) % 0xFFFF)
    os.write(tap, bytes(12) + ether(0x800, ip(1, error[:2] + checksum + error[4:])))
    for address in peer.ip, gateway:
        request = struct.pack("!HHBBH", 1, 0x800, 6, 4, 1) + me.mac + me.ip + bytes(6) + address
        os.write(tap, bytes(12) + ether(0x806, request, target=b"\xff" * 6))
    answers = set()
    while gateway not in answers:
        frame = watch.recv(65536)
        if frame[:6] == me.mac and frame[12:14] == b"\x08\x06" and frame[21] == 2:
            answers.add(frame[28:32])
    route = subprocess.check_output(["ip", "route", "get", sys.argv[4]], text=True)
    print(*["arp"] * (peer.ip in answers), *["mtu"] * ("mtu 1400" in route))


# ---- generated frames. Both functions yield a name, a frame, and whether the frame must arrive. ----


def ip6(protocol, body):
    link_local = socket.inet_pton(socket.AF_INET6, "fe80::1")
    return struct.pack("!IHBB", 6 << 28, len(body), protocol, 255) + link_local * 2 + body


def segment(protocol, port, flags=0):
    if protocol == "udp":
        return 17, struct.pack("!4H", 4000, port, 8 + len(TAIL), 0) + TAIL
    return 6, struct.pack("!HHIIBBHI", 4000, port, 1, 1, 0x50, flags, 1000, 0) + TAIL


def with_options(packet):
    head = b"\x46\0" + struct.pack("!H", len(packet) + 4) + packet[4:10] + bytes(2) + packet[12:20] + b"\1\1\1\0"
    return head[:10] + struct.pack("!H", -sum(struct.unpack("!12H", head)) % 0xFFFF) + head[12:] + packet[20:]


def wrappings(protocol, body, source=me.ip):
    """The ways to put a segment into a packet, with their Ethernet types."""
    yield "ipv4", 0x800, ip(protocol, body, source)
    yield "options", 0x800, with_options(ip(protocol, body, source))
    yield "ipv6", 0x86DD, ip6(protocol, body)
    yield "extension", 0x86DD, ip6(60, bytes([protocol, 0, 1, 4, 0, 0, 0, 0]) + body)


def contents(checks_addresses):
    sources = {"own": me.ip, "none": bytes(4), "peer": peer.ip, "gateway": me.ip[:3] + b"\1", "far": b"\x08" + me.ip[1:]}
    for name, source in sources.items():
        is_own = name == "own" or not checks_addresses
        for protocol, port in itertools.product(("udp", "tcp"), (9, 68, 546)):
            for way, kind, packet in wrappings(*segment(protocol, port), source):
                has_address = is_own if kind == 0x800 else not checks_addresses
                yield f"{name},{way},{protocol}{port}", kind, packet, has_address and (protocol == "tcp" or port == 9)
        requests = {"honest": (b"\1\6", bytes(4), me.mac), "other-card": (b"\1\6", bytes(4), peer.mac),
                    "relayed": (b"\1\6", b"\0\0\0\1", me.mac), "other-type": (b"\6\6", bytes(4), me.mac),
                    "longer": (b"\1\7", bytes(4), me.mac), "similar-card": (b"\1\6", bytes(4), me.mac[:5] + bytes([me.mac[5] ^ 1]))}
        for lie, (hardware, relay, nic) in requests.items():
            body = b"\1" + hardware + bytes(21) + relay + nic
            may_ask = lie == "honest" and (is_own or name == "none")
            yield f"{name},dhcp,{lie}", 0x800, udp(67, body, 68, source=source), may_ask
            yield f"{name},dhcp,{lie},fragment", 0x800, udp(67, body, 68, source=source, offset=0x2000 * 8), False
        for nic, asked, operation in itertools.product((me.mac, OTHER), ("own", "peer"), (1, 2)):
            body = struct.pack("!HHBBH", 1, 0x800, 6, 4, operation) + nic + source + peer.mac + sources[asked] + TAIL
            is_probe = name == "none" and asked == "own"
            yield f"{name},arp{operation},{nic.hex()},{asked}", 0x806, body, nic == me.mac and (is_own or is_probe)
    for kind in 128, 133, 134, 135, 136, 137:
        for way, ether_type, packet in wrappings(58, bytes([kind]) + bytes(39) + TAIL):
            if ether_type == 0x86DD:
                yield f"{way},icmp{kind}", ether_type, packet, not checks_addresses and kind not in (134, 137)
    for tag in 0x8100, 0x88A8, 0x9100:
        yield f"vlan{tag:x}", tag, b"\0\5\x08\0" + udp(9), False
    yield "rarp", 0x8035, bytes(28) + TAIL, True
    yield "unknown", 0x88B5, TAIL, not checks_addresses


def sent():
    targets = {"peer": peer.mac, "all": b"\xff" * 6, "stp": bytes.fromhex("0180c2000000"), "lldp": bytes.fromhex("0180c200000e")}
    for name, kind, body, is_honest in contents("any-address" not in sys.argv[4:]):
        for target, mac in targets.items():
            yield f"{name},to-{target}", ether(kind, body, target=mac), is_honest and target in ("peer", "all")
        yield f"{name},forged-mac", ether(kind, body, source=me.mac[:5] + bytes([me.mac[5] ^ 1])), False


def received():
    rules = []
    for rule in sys.argv[4:]:
        text, _, network = rule.partition("@")
        numbers = [int(number) for number in text[4:].split("-")]
        rules.append((text[:3], range(numbers[0], numbers[-1] + 1), network and ipaddress.ip_network(network)))
    edges = {port for _, span, _ in rules for port in (span[0] - 1, span[0], span[-1], span[-1] + 1)} | {68, 546, 32767, 32768}
    sources = {edge + step for _, _, network in rules if network for edge in (network[0], network[-1]) for step in (-1, 0, 1)}
    kinds = [("udp", 0)] + [("tcp", flags) for flags in (0x02, 0x03, 0x0A, 0xC2, 0x12, 0x10)]
    for port, source, (protocol, flags) in itertools.product(sorted(edges), sorted(sources), kinds):
        networks = [network for kind, span, network in rules if kind == protocol and port in span]
        if protocol == "tcp":
            may_be_answer = flags & 0x12 != 0x02
        else:
            may_be_answer = port in (68, 546) or (port >= 32768 and not networks)
        for way, kind, packet in wrappings(*segment(protocol, port, flags), source.packed):
            is_open = any(not network or (kind == 0x800 and source in network) for network in networks)
            yield f"{way},{source},{protocol}{port},{flags:x}", ether(kind, packet), is_open or may_be_answer
    for protocol, arrives in {1: True, 2: True, 4: False, 47: False, 132: False, 136: False}.items():
        yield f"protocol{protocol}", ether(0x800, ip(protocol, bytes(8) + TAIL)), arrives
    for protocol, offset in itertools.product((6, 17), (8, 16)):  # the first one could overwrite TCP's flags
        yield f"fragment{protocol},{offset}", ether(0x800, ip(protocol, TAIL, offset=offset)), (protocol, offset) != (6, 8)
    yield "ipv6-fragment", ether(0x86DD, ip6(44, struct.pack("!BBHI", 17, 0, 16, 1) + TAIL)), True
    yield "arp", arp(me.mac, me.ip), True
    yield "neighbour", icmp6(135), True
    yield "unknown", ether(0x88B5, TAIL), False


def deliver(frames):
    """Returns the indexes of the frames that arrive."""
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])  # one CPU keeps the order of the frames
    tap = tap_of(me.pid)
    peer_tap = sys.argv[1] != "routed" and tap_of(peer.pid)
    namespace = fcntl.ioctl(peer_tap, TUNGETDEVNETNS) if peer_tap else os.open(f"/proc/{peer.pid}/ns/net", os.O_RDONLY)
    assert libc.setns(namespace, 0) == 0
    watch = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
    if peer_tap:
        watch.bind((fcntl.ioctl(peer_tap, TUNGETIFF, bytes(40))[:16].rstrip(b"\0").decode(), 0))
    watch.settimeout(30)
    arrived = set()
    for first in range(0, len(frames), BATCH):
        last = f"last{first}"
        for name, frame in [*enumerate(frames[first:first + BATCH], first), (last, ether(0x800, udp(40000)))]:
            os.write(tap, bytes(12) + frame[:-len(TAIL)] + (MARK + str(name).encode()).ljust(len(TAIL)))
        while last not in arrived:
            arrived.add(watch.recv(65536).partition(MARK)[2].decode(errors="replace").strip())
    return {int(name) for name in arrived if name.isdigit()}


def compare(cases):
    arrived = deliver([frame for _, frame, _ in cases])
    wrong = [f"{name} {'is dropped' if arrives else 'arrives'}"
             for index, (name, _, arrives) in enumerate(cases) if arrives != (index in arrived)]
    print(*wrong[:20], sep="\n")


def flood():
    tap = tap_of(me.pid)
    target = socket.inet_aton("203.0.113.1")
    for port, source_port in itertools.product(range(1, 71), [700, *range(40001, 41000)]):
        syn = ip(6, struct.pack("!HHIIBBHI", source_port, port, 1, 0, 0x50, 2, 1000, 0), target=target)
        os.write(tap, bytes(12) + ether(0x800, syn if sys.argv[4] == "tcp" else udp(port, source_port=source_port, target=target)))


def main():
    if sys.argv[1] == "lies":
        lies()
    elif sys.argv[1] == "flood":
        flood()
    elif sys.argv[1] in ("sent", "received"):
        compare(list(sent() if sys.argv[1] == "sent" else received()))
    else:
        frames = {"forged": forged, "ports": ports, "fragments": fragments, "routed": routed}[sys.argv[1]]()
        arrived = deliver(list(frames.values()))
        print(*(name for index, name in enumerate(frames) if index in arrived))


main()
