#!/usr/bin/env python3
"""What a guest reaches through `--net user`, with frames that no kernel would send. user_net.sh prepares the namespaces:
this one is the host's, and OUTSIDE is the process ID of the network behind it."""

import ipaddress
import os
import socket
import struct
import subprocess
import sys
import time

PROGRAM, OUTSIDE, RESOLVER = sys.argv[1:]
MAC = bytes.fromhex("525400112233")
GUEST4, GUEST6 = "10.0.2.15", "fd66:6572:7279:2::15"
UDP, TCP, ICMP, ICMP6 = 17, 6, 1, 58
ECHO = 7

# Answers each datagram with its first 12 bytes, which make it an answer of DNS, and the name of its namespace, on all addresses.
SERVER = """
import select, socket, sys
places = []
for family, address in (socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::"):
    for port in 7, 53:
        s = socket.socket(family, socket.SOCK_DGRAM)
        if family == socket.AF_INET6: s.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        s.setsockopt(*((0, 8, 1) if family == socket.AF_INET else (41, 49, 1)))  # IP_PKTINFO, IPV6_RECVPKTINFO
        s.bind((address, port)); places.append(s)
print("ready", flush=True)
while True:
    for s in select.select(places, [], [])[0]:
        data, extra, _, peer = s.recvmsg(2000, 200)
        s.sendmsg([data[:12] + sys.argv[1].encode()], extra, 0, peer)  # from the address that was asked
"""


def checksum(data):
    data += b"\0" * (len(data) % 2)
    total = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total >> 16) + (total & 0xFFFF)
    return ~total & 0xFFFF


class Wire:
    """A guest's NIC."""

    def __init__(self, forwards="", allow=""):
        self.process = subprocess.Popen(
            [PROGRAM, forwards, allow], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0
        )
        os.set_blocking(self.process.stdout.fileno(), False)
        self.data = b""
        self.gateway_mac = None
        options = self.dhcp()
        self.servers = [socket.inet_ntoa(options[6][i : i + 4]) for i in range(0, len(options[6]), 4)]

    def close(self):
        self.process.stdin.close()
        self.process.wait()
        return self.process.stderr.read().decode()

    def send(self, frame):
        self.process.stdin.write(struct.pack("!I", len(frame)) + frame)

    def frames(self, seconds):
        end = time.monotonic() + seconds
        while True:
            if len(self.data) >= 4 and len(self.data) >= 4 + struct.unpack("!I", self.data[:4])[0]:
                size = 4 + struct.unpack("!I", self.data[:4])[0]
                frame, self.data = self.data[4:size], self.data[size:]
                yield frame
                continue
            if time.monotonic() > end:
                return
            more = self.process.stdout.read(100000)
            if more is None:
                time.sleep(0.002)
            self.data += more or b""

    def dhcp(self):
        request = b"\1\1\6\0FERR" + bytes(20) + MAC + bytes(202) + b"\x63\x82\x53\x63" + bytes([53, 1, 1, 255])
        frame = packet("0.0.0.0", "255.255.255.255", UDP, udp(68, 67, request.ljust(300, b"\0")))
        self.send(b"\xff" * 6 + MAC + frame)
        for answer in self.frames(20):
            if b"FERR" not in answer:
                continue
            self.gateway_mac, self.address = answer[6:12], socket.inet_ntoa(answer[58:62])
            options, rest = {}, answer[answer.index(b"\x63\x82\x53\x63") + 4 :]
            while rest[0] != 255:
                options[rest[0]] = rest[2 : 2 + rest[1]]
                rest = rest[2 + rest[1] :]
            return options
        raise SystemExit("not ok - DHCP answers")

    def ask(self, contents, port, seconds=20):
        """Sends a packet, and returns what comes back for the guest's port: text, "refused", or None."""
        self.send(self.gateway_mac + MAC + contents)
        for answer in self.frames(seconds):
            ports = struct.pack("!H", port)
            if answer[12:14] == b"\x08\0":
                protocol, rest = answer[23], answer[34:]
            elif answer[12:14] == b"\x86\xdd":
                protocol, rest = answer[20], answer[54:]
            else:
                continue
            if protocol in (ICMP, ICMP6) and rest[0] in (1, 3) and ports in rest:
                return "refused"
            if protocol == UDP and rest[2:4] == ports:
                return rest[20:].decode(errors="replace")
            if protocol == TCP and rest[2:4] == ports:
                return "connected" if rest[13] & 18 == 18 else "reset"
        return None


def udp(source, target, payload):
    return struct.pack("!HHHH", source, target, 8 + len(payload), 0) + payload


def syn(source, target):
    return struct.pack("!HHIIBBHHH", source, target, 1, 0, 5 << 4, 2, 65535, 0, 0)


def packet(source, target, protocol, contents, options=b"", extension=b""):
    """Returns the packet with its Ethernet type. `extension` is an IPv6 header before the contents."""
    source, target = ipaddress.ip_address(source), ipaddress.ip_address(target)
    at = {UDP: 6, TCP: 16}.get(protocol)
    if at:
        pseudo = source.packed + target.packed + struct.pack("!II", len(contents), protocol)
        contents = contents[:at] + struct.pack("!H", checksum(pseudo + contents)) + contents[at + 2 :]
    if target.version == 4:
        words = 5 + len(options) // 4
        head = struct.pack("!BBHHHBBH", 0x40 + words, 0, words * 4 + len(contents), 0, 0, 64, protocol, 0)
        head += source.packed + target.packed + options
        return b"\x08\0" + head[:10] + struct.pack("!H", checksum(head)) + head[12:] + contents
    following = extension[0] if extension else protocol
    body = bytes([protocol]) + extension[1:] + contents if extension else contents
    return b"\x86\xdd" + struct.pack("!IHBB", 6 << 28, len(body), following, 64) + source.packed + target.packed + body


port = 30000
QUERY, UPDATE = (struct.pack("!6HBHH", 1, flags, 1, 0, 0, 0, 0, 1, 1) for flags in (0x0100, 0x2800))


def reach(wire, target, protocol=UDP, to=ECHO, seconds=20, **more):
    global port
    port += 1
    own = GUEST6 if ":" in target else GUEST4
    contents = udp(port, to, more.pop("message", QUERY) + b" hello") if protocol == UDP else syn(port, to)
    tag = more.pop("tag", b"")
    return wire.ask(tag + packet(more.pop("own", own), target, protocol, contents, **more), port, seconds)


def expect(name, got, *wanted):
    good = got in wanted
    print(f"{'ok' if good else 'not ok'} - {name}" + ("" if good else f" # got {got}, not {wanted[0]}"), flush=True)
    expect.failed |= not good


expect.failed = False


def serve(name, *prefix):
    process = subprocess.Popen([*prefix, sys.executable, "-c", SERVER, name], stdout=subprocess.PIPE)
    process.stdout.readline()
    return process


def write_resolver(address):
    with open(RESOLVER, "w") as file:
        file.write(f"nameserver {address}\n")


def run_default():
    write_resolver("10.9.0.53")
    wire = Wire()
    expect("a guest's address doesn't depend on its host", wire.address, GUEST4)
    expect("a guest reaches the network behind its host", reach(wire, "10.9.0.1"), "outside")
    expect("and public addresses", reach(wire, "203.0.113.5"), "outside")
    expect("also by IPv6", reach(wire, "fd09::1"), "outside")
    for target in ("127.0.0.1", "127.9.9.9", "10.9.0.2", "10.20.0.1", "169.254.169.254", "169.254.7.7", "100.100.100.200"):
        own = "10.9.0.77"  # a guest can choose its own address
        expect(f"but not {target}", reach(wire, target, own=own), "refused")
        expect("nor by TCP", reach(wire, target, TCP, own=own), "refused")
    translated = ("64:ff9b::7f00:1", "64:ff9b::a9fe:a9fe", "64:ff9b::a09:2")  # NAT64; the last one is the host's
    for target in ("::1", "fd09::2", "fe80::1", "fd00:ec2::254", *translated, "2002:7f00:1::1"):
        expect(f"but not {target}", reach(wire, target, own="fd09::77"), "refused")
    silent = {"seconds": 0.3}
    expect("an IPv4 address in IPv6 goes nowhere", reach(wire, "::ffff:127.0.0.1", **silent), None)
    expect("nor 0.0.0.0", reach(wire, "0.0.0.0", **silent), "refused")
    expect("a VLAN tag doesn't help", reach(wire, "127.0.0.1", tag=b"\x81\0\0\0", **silent), None)
    route = b"\x83\x07\x04" + socket.inet_aton("127.0.0.1") + b"\0"
    expect("nor a source route", reach(wire, "127.0.0.1", options=route, **silent), None)
    hop = bytes([0, 0, 1, 4, 0, 0, 0, 0])
    expect("nor an extension header", reach(wire, "::1", extension=hop, **silent), None)
    expect("groups are closed", reach(wire, "224.0.0.251", **silent), None)

    server = wire.servers[0]
    expect("the guest's DNS server is the host's", reach(wire, server, to=53), "outside")
    write_resolver("10.20.0.1")
    expect("also when the host has got another one", reach(wire, server, to=53), "host")
    write_resolver("127.0.0.53")
    expect("and if that one listens only at loopback", reach(wire, server, to=53), "host")
    expect("which gets no updates of its names from guests", reach(wire, server, to=53, message=UPDATE, **silent), None)
    expect("other ports of the DNS server don't exist", reach(wire, server), "refused")
    expect("it also answers by TCP", reach(wire, server, TCP, 53), "connected")
    said = wire.close()
    expect("the log names the first address that was refused", "blocked guest access to 127.0.0.1" in said, True)


def run_rules():
    write_resolver("10.9.0.53")
    wire = Wire("udp=7777", "internet,169.254.169.254")
    expect("a rule opens an address", reach(wire, "169.254.169.254"), "outside")
    expect("and closes private networks", reach(wire, "10.9.0.1"), "refused")
    # From outside, a datagram comes in, and its answer goes out.
    caller = subprocess.Popen(
        ["nsenter", "-t", OUTSIDE, "-n", "socat", "-T", "20", "-", "UDP:10.9.0.2:7777,sourceport=4000"],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0,
    )
    caller.stdin.write(b"knock")
    for frame in wire.frames(20):
        if b"knock" in frame:
            source, back = socket.inet_ntoa(frame[26:30]), struct.unpack("!H", frame[34:36])[0]
            answer = packet(GUEST4, source, UDP, udp(7777, back, b"come in"))
            wire.send(wire.gateway_mac + MAC + answer)
            break
    expect("forwarded ports answer all the same", caller.stdout.read(7), b"come in")
    caller.kill()
    expect("but the guest reaches nothing else there", reach(wire, "10.9.0.1"), "refused")
    wire.close()

    wire = Wire("", "host,private")
    expect("a rule opens the host's own addresses", reach(wire, "10.20.0.1", own="10.9.0.77"), "host")
    expect("but never loopback", reach(wire, "127.0.0.1"), "refused")
    expect("and closes the internet", reach(wire, "203.0.113.5"), "refused")
    wire.close()

    wire = Wire("", "none")
    expect("a guest without networks has no DNS server either", reach(wire, wire.servers[0], to=53), "refused")
    wire.close()


def run_without_ipv4_route():
    subprocess.run(["ip", "-4", "route", "del", "default"], check=True)
    wire = Wire()
    expect("with a default route only for IPv6, the guest still has IPv4", reach(wire, "10.9.0.1"), "outside")
    expect("and IPv6", reach(wire, "fd09::1"), "outside")
    wire.close()


servers = [serve("host"), serve("outside", "nsenter", "-t", OUTSIDE, "-n")]
try:
    run_default()
    run_rules()
    run_without_ipv4_route()
finally:
    for server in servers:
        server.kill()
sys.exit(expect.failed)
