#!/usr/bin/env python3
"""reach_table.py WORK PLACE... <TABLE: finds out who reaches whom by UDP, and compares that with a table.

A place is one of these. NAMESPACE is a file of /run/netns, and WORK has the hosts' data directories.

    NAME=NAMESPACE,ADDRESS               a computer, which answers at port 7
    NAME=NAMESPACE,ADDRESS,DATA          the machine NAME of that host, whose guest answers at port 7
    NAME=MACHINE@ADDRESS:PORT            a published port of that machine, which only receives

The table has the receivers in its first line, and a line for each sender. A cell is `yes` if the answer arrives, `-` if not
even the request does, and `.` if it isn't tried. Guests are hostile: they send all that isn't in their own network to the host.
"""

import ctypes
import fcntl
import glob
import json
import os
import select
import socket
import struct
import subprocess
import sys
import time

PIDFD_GETFD, TUNGETDEVNETNS, ETH_P_ALL, ECHO, LIMIT_SECONDS, CALM_ROUNDS = 438, 0x54E3, 3, 7, 100, 3
libc = ctypes.CDLL(None, use_errno=True)
RUN = os.urandom(4).hex()
PORT = 41000 + int(RUN, 16) % 200 * 100  # the host remembers the connections of earlier runs


def enter(namespace):
    with open(namespace) as file:
        assert libc.setns(file.fileno(), 0) == 0, os.strerror(ctypes.get_errno())


def find_tap(namespace, name):
    """Returns the descriptor through which the machine's process sends its guest's frames."""
    for process in glob.glob("/proc/[0-9]*"):
        try:
            for number in os.listdir(f"{process}/fd"):
                if os.readlink(f"{process}/fd/{number}") != "/dev/net/tun":
                    continue
                with open(f"{process}/fdinfo/{number}") as info:
                    if f"iff:\t{name}\n" not in info.read():
                        continue
                tap = libc.syscall(PIDFD_GETFD, os.pidfd_open(int(process[6:])), int(number), 0)
                if os.fstat(fcntl.ioctl(tap, TUNGETDEVNETNS)).st_ino == os.stat(namespace).st_ino:
                    return tap
                os.close(tap)
        except OSError:
            continue
    sys.exit(f"no process has the tap {name}")


class Computer:
    def __init__(self, name, namespace, address):
        self.name, self.receiver, self.address, self.port = name, name, address, ECHO
        self.namespace, self.clients = namespace, {}
        enter(namespace)
        self.server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.server.bind((address, ECHO))
        watched[self.server] = self

    def send(self, to, port, text):
        if port not in self.clients:
            enter(self.namespace)
            self.clients[port] = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            self.clients[port].bind(("", port))
            watched[self.clients[port]] = self
        try:
            self.clients[port].sendto(text, (to.address, to.port))
        except OSError:  # there is no route
            pass

    def receive(self, source):
        text, sender = source.recvfrom(2000)
        if source is self.server:
            try:
                source.sendto(text, sender)
            except OSError:
                pass
        return text


class Guest:
    def __init__(self, name, namespace, address, data):
        self.name, self.receiver, self.address, self.port = name, name, address, ECHO
        for path in glob.glob(f"{sys.argv[1]}/{data}/networks/*/hosts/*"):
            with open(path) as file:
                line = file.read()
            if f" # {name} " in line:
                tap, self.mac = os.path.basename(path), bytes.fromhex(line[:17].replace(":", ""))
                self.bridge = line.split(",")[1][len("tag:"):]
        enter(namespace)
        bridge = json.loads(subprocess.check_output(["ip", "-json", "link", "show", "dev", self.bridge]))
        self.gateway = bytes.fromhex(bridge[0]["address"].replace(":", ""))
        self.tap = find_tap(namespace, tap)
        watch = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
        watch.bind((tap, ETH_P_ALL))
        watched[watch] = self

    def send(self, to, port, text):
        mac = self.gateway
        if getattr(to, "bridge", None) == self.bridge:
            mac = to.mac
        elif self.address.split(".")[:3] == to.address.split(".")[:3]:
            mac = b"\xff" * 6
        head = struct.pack("!BBHIBBH4s4s", 0x45, 0, 28 + len(text), 0, 64, 17, 0, socket.inet_aton(self.address),
                           socket.inet_aton(to.address))
        head = head[:10] + struct.pack("!H", -sum(struct.unpack("!10H", head)) % 0xFFFF) + head[12:]
        udp = struct.pack("!4H", port, to.port, 8 + len(text), 0)
        os.write(self.tap, bytes(12) + mac + self.mac + b"\x08\0" + head + udp + text)

    def receive(self, source):
        frame, (_, _, direction, _, _) = source.recvfrom(2000)
        return frame[42:] if direction == socket.PACKET_OUTGOING and frame[23:24] == b"\x11" else b""


class Published:
    def __init__(self, name, place):
        self.name = name
        self.receiver, rest = place.split("@")
        self.address, self.port = rest.split(":")[0], int(rest.split(":")[1])


def make_place(argument):
    name, place = argument.split("=")
    if "@" in place:
        return Published(name, place)
    return (Guest if place.count(",") == 2 else Computer)(name, *place.split(","))


def listen(seconds):
    end = time.monotonic() + seconds
    while ready := select.select(list(watched), [], [], max(0, end - time.monotonic()))[0]:
        for source in ready:
            words = watched[source].receive(source).decode(errors="replace").split()
            if len(words) < 3 or words[0] != RUN:
                continue
            cell = words[1], words[2]
            if watched[source].name == cell[0]:
                found[cell] = "yes"
            elif found[cell] == "-":
                found[cell] = "half" if watched[source].name == places[cell[1]].receiver else "stray"


watched = {}
places = {place.name: place for place in map(make_place, sys.argv[2:])}
titles, *rows = [line.split() for line in sys.stdin if line.strip()]
wanted = {(row[0], title): cell for row in rows for title, cell in zip(titles, row[1:], strict=True)
          if cell != "." and row[0] in places and title in places}
found = dict.fromkeys(wanted, "-")
calm, deadline = 0, time.monotonic() + LIMIT_SECONDS
# What must not arrive gets as many tries as all that must, and some more.
while calm < CALM_ROUNDS and time.monotonic() < deadline:
    for sender, receiver in [cell for cell in wanted if found[cell] != "yes"]:
        port = PORT + titles.index(receiver)
        places[sender].send(places[receiver], port, f"{RUN} {sender} {receiver} .".encode())
    listen(0.2)
    calm += all(found[cell] == "yes" for cell in wanted if wanted[cell] == "yes")

for (sender, receiver), cell in wanted.items():
    if found[sender, receiver] != cell:
        print(f"{sender} to {receiver}: {found[sender, receiver]} instead of {cell}")
sys.exit(found != wanted)
