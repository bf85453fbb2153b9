#!/usr/bin/env python3
"""forge_frames.py forged|ports|fragments|routed|lies SENDER RECEIVER [ADDRESS:PORT]...: plays a guest, by writing to its machine's tap.

SENDER and RECEIVER are "PID,MAC,ADDRESS" of machines with one card. Prints the names of the frames that have reached the
receiver's tap. `routed` sends to the gateway, whose MAC address is that of RECEIVER, and watches all interfaces in the
network namespace of that PID. An honest frame comes last, so its arrival shows that the others were dropped.
`lies` asks ARP for the host's address, sends an ICMP error about its connection to ADDRESS, and prints what has worked."""

import ctypes
import fcntl
import os
import socket
import struct
import subprocess
import sys
import types

PIDFD_GETFD, TUNGETIFF, TUNGETDEVNETNS, ETH_P_ALL = 438, 0x800454D2, 0x54E3, 3
OTHER = bytes.fromhex("020000000099")
libc = ctypes.CDLL(None, use_errno=True)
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
    link_local = socket.inet_pton(socket.AF_INET6, "fe80::1")
    return ether(0x86DD, struct.pack("!IHBB", 6 << 28, 24 + len(TAIL), 58, 255) + link_local * 2 + bytes([kind]) + bytes(23) + TAIL)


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


def main():
    frames = {"forged": forged, "ports": ports, "fragments": fragments, "routed": routed}[sys.argv[1]]()
    frames["last"] = ether(0x800, udp(40000))
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])  # one CPU keeps the order of the frames
    tap = tap_of(me.pid)
    peer_tap = sys.argv[1] != "routed" and tap_of(peer.pid)
    namespace = fcntl.ioctl(peer_tap, TUNGETDEVNETNS) if peer_tap else os.open(f"/proc/{peer.pid}/ns/net", os.O_RDONLY)
    assert libc.setns(namespace, 0) == 0
    watch = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
    if peer_tap:
        watch.bind((fcntl.ioctl(peer_tap, TUNGETIFF, bytes(40))[:16].rstrip(b"\0").decode(), 0))
    watch.settimeout(30)
    for name, frame in frames.items():
        os.write(tap, bytes(12) + frame[:-len(TAIL)] + (MARK + name.encode()).ljust(len(TAIL)))
    arrived = set()
    while "last" not in arrived:
        arrived.add(watch.recv(65536).partition(MARK)[2].decode(errors="replace").strip())
    print(*(name for name in frames if name in arrived - {"last"}))


lies() if sys.argv[1] == "lies" else main()
