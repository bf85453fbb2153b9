#!/usr/bin/env python3
"""Plays an attacker who controls the web server's front process: taken_front.py ATTACK PID WORK FERRY

It reads the process's memory, makes system calls in it with ptrace, and uses its channels to ferryd
(docs/internals/front.md). The only token that it has is WORK/eva, of an operator of the tenant acme."""
import ctypes
import errno
import fcntl
import json
import os
import random
import re
import signal
import socket
import ssl
import struct
import subprocess
import sys
import termios
import time

CERTIFICATE, SIGN, IDENTIFY, RECOGNIZE, CALL, CONNECT, EVENTS_BEGIN, EVENTS_READ, METRICS = range(9)
HASH, DATA, TRANSCRIPT = range(3)
ECDSA_SHA256, SHA256 = 14, 6  # GnuTLS's numbers
libc = ctypes.CDLL(None, use_errno=True)
pid, work, ferry = int(sys.argv[2]), sys.argv[3], sys.argv[4]
token = open(f"{work}/eva").read().strip()


def system_call(*words):
    result = libc.syscall(*(ctypes.c_long(word) for word in words))
    assert result >= 0, (words, os.strerror(ctypes.get_errno()))
    return result


def descriptors():
    return {int(fd): os.readlink(f"/proc/{pid}/fd/{fd}") for fd in os.listdir(f"/proc/{pid}/fd")}


def sockets(family):
    pidfd_getfd, process = 438, os.pidfd_open(pid)
    copies = [socket.socket(fileno=system_call(pidfd_getfd, process, fd, 0))
              for fd, target in descriptors().items() if target.startswith("socket:")]
    return [one for one in copies if (one.family, one.type) == (family, socket.SOCK_STREAM)]


def blob(text):
    return struct.pack("<I", len(text)) + (text.encode() if isinstance(text, str) else text)


def ask(kind, shown, fields=b""):
    """Returns the answer's errno, its other fields, and its descriptors."""
    channel.sendall(bytes([kind]) + blob(blob(shown) + blob("") + fields))
    head, fds, _, _ = socket.recv_fds(channel, 5, 1)
    answer = channel.recv(struct.unpack("<BI", head)[1], socket.MSG_WAITALL)
    return struct.unpack("<I", answer[:4])[0], answer[4:], fds


def call(method, **params):
    return ask(CALL, token, blob(method) + blob(json.dumps(params)))


def memory_has(process, needles):
    with open(f"/proc/{process}/mem", "rb", 0) as memory:
        for line in open(f"/proc/{process}/maps").readlines():
            begin, end = (int(number, 16) for number in line.split()[0].split("-"))
            if line.split()[1].startswith("rw") and end - begin < 1 << 28:
                part = os.pread(memory.fileno(), end - begin, begin)
                if any(needle in part for needle in needles):
                    return True
    return False


def status(name):
    return re.search(rf"^{name}:.*\t(\S+)$", open(f"/proc/{pid}/status").read(), re.M)[1]


def keys():
    needles = []
    for path in f"{work}/data1/tls/host.key", f"{work}/data1/tls/ca.key":
        text = subprocess.check_output(["openssl", "pkey", "-in", path, "-text", "-noout"], text=True)
        secret = bytes.fromhex(text.split("priv:")[1].split("pub:")[0].replace(":", ""))[-24:]
        needles += [secret, secret[::-1], open(path, "rb").readlines()[2].strip()[:24]]
    assert memory_has(status("PPid"), needles), "the search doesn't even find ferryd's keys"
    assert not memory_has(pid, needles)
    assert not any(needle in ask(CERTIFICATE, "")[1] for needle in needles)
    for target in descriptors().values():
        assert re.match(r"socket:|anon_inode:|/dev/null$|/run/ferry-users/", target), target


def calls():
    ptrace, step, get_registers, set_registers, attach, detach = 101, 9, 12, 13, 16, 17
    rax, orig_rax, rip, rsp, arguments = 10, 15, 16, 19, (14, 13, 12, 7, 9, 8)
    assert int(status("CapEff"), 16) == 0 and status("NoNewPrivs") == "1"
    for task in os.listdir(f"/proc/{pid}/task"):
        assert "Seccomp:\t2" in open(f"/proc/{pid}/task/{task}/status").read()
    saved = (ctypes.c_long * 27)()
    system_call(ptrace, attach, pid, 0, 0)
    os.waitpid(pid, 0)
    system_call(ptrace, get_registers, pid, 0, ctypes.addressof(saved))
    memory = os.open(f"/proc/{pid}/mem", os.O_RDWR)
    code = next(line for line in open(f"/proc/{pid}/maps") if "r-xp" in line and "/libc.so" in line)
    begin = int(code.split("-")[0], 16)
    instruction = begin + os.pread(memory, 1 << 16, begin).index(b"\x0f\x05")  # syscall

    def inside(number, *values):
        registers = type(saved)(*saved)
        registers[rax], registers[orig_rax], registers[rip] = number, -1, instruction
        for register, value in zip(arguments, values + (0,) * 6):
            if isinstance(value, bytes):
                os.pwrite(memory, value + b"\0", saved[rsp] - 2048)
            registers[register] = saved[rsp] - 2048 if isinstance(value, bytes) else value
        system_call(ptrace, set_registers, pid, 0, ctypes.addressof(registers))
        while registers[rip] == instruction:
            system_call(ptrace, step, pid, 0, 0)
            os.waitpid(pid, 0)
            system_call(ptrace, get_registers, pid, 0, ctypes.addressof(registers))
        return registers[rax]

    getpid, getppid = 39, 110
    parent, listener, address = inside(getppid), 4, struct.pack("<H14x", socket.AF_UNSPEC)
    assert inside(getpid) == int(status("NSpid"))
    attempts = {
        "open the key": (2, f"{work}/data1/tls/host.key".encode()),
        "open the root": (257, -100, b"/"),
        "create a file": (85, f"{work}/made".encode(), 0o600),
        "make a Unix socket": (41, socket.AF_UNIX, socket.SOCK_STREAM),
        "make a TCP socket": (41, socket.AF_INET, socket.SOCK_STREAM),
        "make sockets that can send to a path": (53, socket.AF_UNIX, socket.SOCK_DGRAM, 0, b""),
        "connect a socket of the host's network": (42, listener, address, 16),
        "do that with sendto": (44, listener, 0, 0, socket.MSG_FASTOPEN, address, 16),
        "bind it to another port": (49, listener, address, 16),
        "signal ferryd": (62, parent, 0),
        "trace ferryd": (ptrace, 0x4206, parent),
        "outlive ferryd": (157, 1, 0),
        "run a program": (59, b"/bin/true"),
        "fork": (57,),
    }
    allowed = [what for what, words in attempts.items() if inside(*words) not in (-errno.EPERM, -errno.EACCES)]
    system_call(ptrace, set_registers, pid, 0, ctypes.addressof(saved))
    system_call(ptrace, detach, pid, 0, 0)
    assert not allowed, allowed


def methods():
    for shown in "", "x", token[:-64] + "0" * 64:
        for kind in range(IDENTIFY, METRICS + 1):
            assert ask(kind, shown, blob("vm.list") + blob("{ not JSON"))[0] == errno.EKEYREJECTED, kind
    for answer in call("vm.list"), ask(EVENTS_READ, token, blob("") + struct.pack("<QQ", 1, 0)):
        assert b"mine" in answer[1] and b"theirs" not in answer[1], answer
    assert call("cluster.drain", host="h1")[0] == errno.EPERM
    for method in "cluster.backup", "audit.write", "vm.stream", "vm.console.connect", "cluster.client_certificate":
        assert call(method)[0] in (errno.ENOSYS, errno.EPERM), method
    assert ask(METRICS, token, bytes(8))[0] == errno.EPERM
    assert ask(CONNECT, token, b"\0" + blob("zeta/theirs"))[::2] == (errno.ENOENT, [])


def only_metrics():
    assert [kind for kind in range(256) if ask(kind, token, bytes(8))[0] == 0] == [METRICS]


def signatures():
    def sign(what, data):
        return ask(SIGN, "", struct.pack("<BII", what, ECDSA_SHA256, SHA256) + blob(data))[0]

    hello = ssl.MemoryBIO()
    try:
        ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), hello, server_hostname="h1").do_handshake()
    except ssl.SSLWantReadError:
        pass
    assert sign(TRANSCRIPT, hello.read()[5:]) == 0
    assert sign(HASH, bytes(32)) == errno.EPERM
    assert sign(DATA, b" " * 64 + b"TLS 1.3, client CertificateVerify\0" + bytes(32)) == errno.EPERM
    server = socket.create_server(("127.0.0.1", 0))
    client = subprocess.Popen([ferry, "vm", "ls", "--cluster", f"tls://127.0.0.1:{server.getsockname()[1]}",
                               "--certificates", f"{work}/client"], stderr=subprocess.DEVNULL)
    own_hello = server.accept()[0].recv(65536)
    client.kill()
    assert sign(TRANSCRIPT, own_hello[5:]) == errno.EPERM


def garbage():
    chance = random.Random(1)
    parts = [b"\0", b"\2", bytes(8), b"\xff" * 8, b"\xff" * 4, blob(""), blob("vm.show"), blob("{}"), blob("[" * 5000),
             blob(b"\xff\0"), blob("a/" * 40), struct.pack("<I", SHA256)]
    for _ in range(2000):
        ask(chance.choice([*range(METRICS), 200]), token, b"".join(chance.choices(parts, k=chance.randrange(5))))
    for algorithm in range(64):
        ask(SIGN, "", struct.pack("<BII", TRANSCRIPT, algorithm, SHA256) + blob(""))
    assert call("vm.list")[0] == 0
    channel.sendall(b"\xff" * 5)
    assert channel.recv(1) == b""


def unread_bytes():
    return struct.unpack("i", fcntl.ioctl(channel, termios.FIONREAD, bytes(4)))[0]


def lingers():
    """Descriptors that wait unread in a channel stay open after the end of their process."""
    os.kill(pid, signal.SIGSTOP)  # or the process would end when it reads an answer that it hasn't asked for
    request = bytes([EVENTS_READ]) + blob(blob("") + blob(""))
    # The responses pile up until ferryd's thread blocks. Wait for each one, because ferryd closes the channel
    # if a single read returns two requests.
    for _ in range(5000):
        before, end = unread_bytes(), time.monotonic() + 0.5
        channel.sendall(request)
        while unread_bytes() == before and time.monotonic() < end:
            time.sleep(0.001)
        if unread_bytes() == before:
            break
    kept = [channel, *sockets(socket.AF_INET)]
    socket.send_fds(channel, [b"x"], [one.fileno() for one in kept])
    os.kill(pid, signal.SIGKILL)


def revoked():
    console = socket.socket(fileno=ask(CONNECT, token, b"\0" + blob("mine"))[2][0])
    console.setblocking(True)
    assert console.recv(1)
    subprocess.run([ferry, "cluster", "token", "revoke", "eva", "--runtime-dir", f"{work}/run1"], check=True)
    while console.recv(65536):
        pass
    assert call("vm.list")[0] == errno.EKEYREJECTED


channel = sockets(socket.AF_UNIX)[0]
globals()[sys.argv[1]]()
