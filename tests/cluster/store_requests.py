#!/usr/bin/env python3
"""Speaks with one member as no client of ours does: many requests at once, answers left unread.

    store_requests.py outstanding ADDRESS GO COUNT
        connects, prints "connected", waits until there is something to read in the file GO, then sends
        COUNT writes in one go and prints how many of them get an answer, with their statuses
    store_requests.py unread ADDRESS GO COUNT
        writes a value of 900 kB, asks for it COUNT times in one go, prints "unread" when the first answer
        is there, and reads the answers once there is something to read in GO
    store_requests.py large ADDRESS
        asks for that value 128 times in one transaction, and 20 times in one that also writes
    store_requests.py token ADDRESS
        makes a token for an hour and prints it, with the date of a host whose clock is wrong
    store_requests.py remove ADDRESS
        writes 17 MB of keys and removes them all in one revision, which it prints
    store_requests.py renewal ADDRESS
        renews a host's lease twice, reads 200 times, and writes another key. Fails if the second renewal is
        answered before that
    store_requests.py patches ADDRESS
        writes a key, and sends patches of that request: one that fits, and some that don't. Prints the statuses
    store_requests.py foreign_poll ADDRESS SECRET MEMBER-TLS OTHER-TLS
        joins as a client host, polls with that host's ID and another one's certificate, and joins again, as if the
        first answer was lost. Prints the statuses. The directories have host.pem and host.key
"""
import collections
import socket
import secrets
import ssl
import struct
import sys

# Numbers of docs/reference/store.md.
REQUEST, ANSWER = 16, 17
TRANSACTION, TOKEN, JOIN, POLL, PATCH = 1, 14, 15, 22, 26
STATUSES = {0: "done", 1: "unknown", 2: "invalid", 3: "too large", 9: "full", 11: "not leader", 12: "busy",
            16: "denied", 17: "no leader"}
TIMEOUT = 60  # seconds without any answer


def crc32c_table():
    for byte in range(256):
        for _ in range(8):
            byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
        yield byte


TABLE = list(crc32c_table())


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = TABLE[(crc ^ byte) & 255] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def blob(data):
    return struct.pack("<I", len(data)) + data


def put(key, value):
    return b"\2" + blob(key) + blob(value) + struct.pack("<Q", 0)


def get(key):
    return b"\1" + blob(key) + b"\0" + struct.pack("<QQB", 0, 0, 0)


def transaction(number, operations, flags=0):
    """The frame of a request that has these operations and no compares."""
    payload = struct.pack("<QBBHH", number, TRANSACTION, flags, 0, len(operations))
    return frame(payload + b"".join(operations) + struct.pack("<H", 0))


def frame(payload):
    rest = struct.pack("<HH", 1, REQUEST) + payload
    return struct.pack("<II", len(payload), crc32c(rest)) + rest


class Connection:
    def __init__(self, address, tls=None):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=TIMEOUT)
        self.buffer = b""
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            context.load_cert_chain(tls + "/host.pem", tls + "/host.key")
            self.socket = context.wrap_socket(self.socket)

    def send(self, data):
        self.socket.sendall(data)

    def take(self, length):
        while len(self.buffer) < length:
            more = self.socket.recv(1 << 20)
            if not more:
                raise EOFError("the member closed the connection")
            self.buffer += more
        taken, self.buffer = self.buffer[:length], self.buffer[length:]
        return taken

    def answer(self):
        """(number of the request, status, length of the payload)"""
        while True:
            length, _, _, kind = struct.unpack("<IIHH", self.take(12))
            payload = self.take(length)
            if kind == ANSWER:
                number, status = struct.unpack_from("<QB", payload)
                return number, STATUSES.get(status, str(status)), length

    def count_answers(self, count):
        """How many requests got which status."""
        seen = collections.Counter()
        try:
            for _ in range(count):
                seen[self.answer()[1]] += 1
        except (EOFError, OSError) as error:
            seen["none: %s" % error] = count - sum(seen.values())
        return seen


def show(seen):
    print(", ".join("%d %s" % (count, status) for status, count in sorted(seen.items())), flush=True)


def outstanding(address, go, count):
    count = int(count)
    connection = Connection(address)
    frames = b"".join(transaction(i + 1, [put(b"outstanding%d" % i, b"x")]) for i in range(count))
    print("connected", flush=True)
    with open(go) as file:
        file.read(1)
    connection.send(frames)
    show(connection.count_answers(count))


def unread(address, go, count):
    count = int(count)
    connection = Connection(address)
    connection.send(transaction(1, [put(b"large", b"x" * 900000)]))
    assert connection.answer()[1] == "done"
    connection.send(b"".join(transaction(i + 2, [get(b"large")]) for i in range(count)))
    connection.socket.recv(1, socket.MSG_PEEK)
    print("unread", flush=True)
    with open(go) as file:
        file.read(1)
    show(connection.count_answers(count))


def large(address):
    connection = Connection(address)
    connection.send(transaction(1, [get(b"large")] * 128))
    print("reads alone:", connection.answer()[1], flush=True)
    connection.send(transaction(2, [put(b"beside", b"x")] + [get(b"large")] * 20))
    print("beside a write:", connection.answer()[1], flush=True)


def token(address):
    secret = secrets.token_hex(16)
    connection = Connection(address)
    connection.send(frame(struct.pack("<QBQ", 1, TOKEN, 3600) + blob(secret.encode()) + struct.pack("<Q", 3600)))
    assert connection.answer()[1] == "done"
    print(secret)


def remove(address):
    connection = Connection(address)
    for first in range(0, 4224, 128):
        keys = [b"many%04d" % i + b"k" * 4000 for i in range(first, first + 128)]
        connection.send(transaction(1, [put(key, b"") for key in keys]))
        assert connection.answer()[1] == "done"
    connection.send(transaction(2, [b"\3" + blob(b"many") + b"\1" + blob(b"manz")]))
    connection.take(12 + 8 + 1)
    print(struct.unpack("<Q", connection.take(8))[0])


def renewal(address):
    connection = Connection(address)
    connection.send(transaction(0, [put(b"ferry/renewals/h1", b"{}")]))
    assert connection.answer()[0] == 0
    connection.send(transaction(1, [put(b"ferry/renewals/h1", b"{}")]))
    for number in range(3, 203):
        connection.send(transaction(number, [get(b"ready")]))
        if connection.answer()[0] == 1:
            sys.exit("answered alone")
    connection.send(transaction(2, [put(b"other", b"")]))
    assert sorted(connection.answer()[0] for _ in range(2)) == [1, 2]


def patches(address):
    connection = Connection(address)
    whole = [put(b"patched", b"a")]
    body = transaction(0, whole)[12 + 8 + 1:]
    at = len(body) - 2 - 8 - 1  # the value, before its lease and the empty second list

    def ask(request):
        connection.send(request)
        return connection.answer()[1]

    def patch(number, *pairs):
        return ask(frame(struct.pack("<QB", number, PATCH) + bytes(pairs)))

    statuses = [patch(1, at, ord("x"))]  # of nothing
    for number, pairs in (12, [at, ord("x")]), (11, [len(body), 0]), (11, [at]):
        ask(transaction(10, whole))
        statuses.append(patch(number, *pairs))
    statuses.append(patch(12, at, ord("x")))  # after one that was refused
    ask(transaction(20, whole))
    print(*statuses, patch(21, at, ord("b")), patch(22, at, ord("c")))


def foreign_poll(address, secret, member_tls, other_tls):
    member, other = Connection(address, member_tls), Connection(address, other_tls)
    host_id = 77
    record = struct.pack("<HQ", 1, host_id) + blob(b"late") + blob(b"") + blob(b"10.77.0.77:7001") + b"\3"
    join = frame(struct.pack("<QB", 1, JOIN) + blob(secret.encode()) + record)
    poll = frame(struct.pack("<QBQI", 1, POLL, host_id, 0))
    # The leader would propose the removal of the token before it answers the poll.
    for connection, request in (member, join), (other, poll), (member, join):
        connection.send(request)
        print(connection.answer()[1])


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
