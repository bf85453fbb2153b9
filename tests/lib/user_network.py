"""`--net user` with this computer's kernel as the guest: a tap in a network namespace, which user_wire joins to a relay. So
tests have a real TCP on both sides, without KVM. The caller must be allowed to make network namespaces."""

import contextlib
import ctypes
import fcntl
import os
import socket
import struct
import subprocess
import threading
import time
from pathlib import Path

HOST4, HOST6, PEER4, PEER6, STRANGER, PUBLIC = "192.168.7.10", "fd07::10", "192.168.7.1", "fd07::1", "192.168.7.66", "203.0.113.5"
WAIT_SECONDS = 60
CLONE_NEWNET, TUNSETIFF, TAP_WITHOUT_HEADER = 0x40000000, 0x400454CA, 0x1002
libc = ctypes.CDLL(None, use_errno=True)


def in_background(function, *arguments):
    def run():
        with contextlib.suppress(OSError):
            function(*arguments)
    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def eventually(condition):
    end = time.monotonic() + WAIT_SECONDS
    while not (result := condition()) and time.monotonic() < end:
        time.sleep(0.02)
    return result


def echo(connection):
    while data := connection.recv(65536):
        connection.sendall(data)


class Namespace:
    def __init__(self):
        self.fd = None
        with self.entered():
            self.fd = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self.shell("ip link set lo up; echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad")

    @contextlib.contextmanager
    def entered(self):
        with open("/proc/thread-self/ns/net", "rb") as before:
            if libc.unshare(CLONE_NEWNET) if self.fd is None else libc.setns(self.fd, CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "entering a network namespace")
            try:
                yield
            finally:
                libc.setns(before.fileno(), CLONE_NEWNET)

    def shell(self, script):
        with self.entered():
            return subprocess.run(["sh", "-ec", script], check=True, stdout=subprocess.PIPE, text=True).stdout

    def bound(self, kind, address="0.0.0.0", port=0):
        with self.entered():
            made = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
        made.settimeout(WAIT_SECONDS)
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind((address, port))
        return made

    def udp(self, address="0.0.0.0", port=0):
        return self.bound(socket.SOCK_DGRAM, address, port)

    def connect(self, address, port, own_port=None):
        if not own_port:
            with self.entered():
                return socket.create_connection((address, port), WAIT_SECONDS)
        made = self.bound(socket.SOCK_STREAM, port=own_port)
        made.connect((address, port))
        return made

    def listen(self, address, port):
        listener = self.bound(socket.SOCK_STREAM, address, port)
        listener.listen(4096)
        return listener

    def serve(self, address, port, handle):
        """Calls handle(connection) in a thread for each client."""
        listener = self.listen(address, port)
        listener.settimeout(None)

        def serve_one(connection):
            with connection:
                handle(connection)

        def accept_all():
            while True:
                in_background(serve_one, listener.accept()[0])
        in_background(accept_all)

    def serve_udp(self, address, port, answer=lambda data: data):
        """`answer` may return None for no answer."""
        server = self.udp(address, port)
        server.settimeout(None)

        def answer_all():
            while True:
                data, client = server.recvfrom(65535)
                if (reply := answer(data)) is not None:
                    server.sendto(reply, client)
        in_background(answer_all)


def make_host_and_lan():
    host, lan = Namespace(), Namespace()
    host.shell(f"""ip link add eth0 type veth peer name eth0 netns /proc/{os.getpid()}/fd/{lan.fd}
        ip address add {HOST4}/24 dev eth0; ip address add {HOST6}/64 dev eth0; ip link set eth0 up; ip route add default via {PEER4}""")
    lan.shell(f"for a in {PEER4}/24 {STRANGER}/24 {PUBLIC}/32 {PEER6}/64; do ip address add $a dev eth0; done; ip link set eth0 up")
    return host, lan


class Guest(Namespace):
    """`command` ends with user_wire. With `wire`, that socket carries the frames instead of a relay."""

    def __init__(self, host, command, forwards="", allow="", mtu=65520, wire=None):
        super().__init__()
        with self.entered():
            tap = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", b"eth0", TAP_WITHOUT_HEADER))
        passed = [tap] + ([wire.fileno()] if wire else [])
        with host.entered():
            self.process = subprocess.Popen([*command, forwards, allow, *map(str, passed)], pass_fds=passed, bufsize=0,
                                            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        os.close(tap)
        if not self.process.stdout.readline():
            raise RuntimeError(self.process.stderr.read().decode())
        self.shell(f"""ip link set eth0 mtu {mtu} txqueuelen 10000 up; ip address add 10.0.2.15/24 dev eth0
            ip route add default via 10.0.2.2""")
        self.udp().sendto(b"the relay learns the guest's address", (PUBLIC, 9))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.stdin.close()
        self.process.wait()
        eventually(lambda: not self.helpers())

    def helpers(self):
        """The directories in /proc of the network's processes, by their names."""
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                name = (process / "comm").read_text().strip()
                if name.startswith("ferry-") and self.owns(process):
                    found[name] = process
        return found

    def owns(self, process):
        words = (process / "cmdline").read_text().split("\0")
        is_helper = words[1:2] == ["--helper-of"]
        return is_helper and (int(words[2]) == self.process.pid or self.owns(Path("/proc", words[2])))
