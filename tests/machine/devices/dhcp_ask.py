#!/usr/bin/env python3
"""dhcp_ask.py INTERFACE...: asks for an address at each interface, with its own MAC address, but one client ID, as the guests
on copies of one disk do. Prints the addresses."""

import random
import socket
import struct
import sys
import time

CLIENT = bytes.fromhex("ffb6220feb00020000ab111f2e3d4c5b6a7988")  # what systemd-networkd makes of a machine-id


def checksum(data):
    total = sum(struct.unpack(f"!{len(data) // 2}H", data))
    total = (total >> 16) + (total & 0xFFFF)
    return ~(total + (total >> 16)) & 0xFFFF


def ask(nic, mac, kind, more=b""):
    """Returns the offered address and the options of the answer."""
    number = random.randbytes(4)
    options = b"\x63\x82\x53\x63" + bytes([53, 1, kind, 61, len(CLIENT)]) + CLIENT + more + b"\xff"
    dhcp = (b"\1\1\6\0" + number + b"\0\0\x80\0" + bytes(16) + mac + bytes(202) + options).ljust(300, b"\0")
    udp = struct.pack("!HHHH", 68, 67, 8 + len(dhcp), 0) + dhcp
    ip = struct.pack("!BBHHHBBH4s4s", 0x45, 0, 20 + len(udp), 0, 0, 64, 17, 0, bytes(4), b"\xff" * 4)
    ip = ip[:10] + struct.pack("!H", checksum(ip)) + ip[12:]
    for _ in range(20):
        nic.send(b"\xff" * 6 + mac + b"\x08\0" + ip + udp)
        end = time.monotonic() + 1
        while time.monotonic() < end:
            try:
                answer = nic.recv(2000)
            except TimeoutError:
                break
            if answer[23:24] == b"\x11" and answer[34:36] == b"\0\x43" and answer[46:50] == number:
                return answer[58:62], answer[answer.index(b"\x63\x82\x53\x63") :]
    sys.exit("no answer")


for interface in sys.argv[1:]:
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(0x0800)) as nic:
        nic.bind((interface, 0))
        nic.settimeout(1)
        own = nic.getsockname()[4]
        offer, answer = ask(nic, own, 1)
        server = answer.index(b"\x36\x04") + 2
        got, _ = ask(nic, own, 3, bytes([50, 4]) + offer + bytes([54, 4]) + answer[server : server + 4])
        print(socket.inet_ntoa(got))
