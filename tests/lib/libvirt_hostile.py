"""libvirt_hostile.py SOCKET NAME UUID: calls each procedure with arguments that no client would send. Prints TAP."""

import socket
import struct
import sys
import uuid

OPEN, CREATE, NOT_SUPPORTED, WRONG_STATE = 1, 9, 3, 55


def connect():
    client = socket.socket(socket.AF_UNIX)
    client.connect(sys.argv[1])
    return client


def call(client, procedure, body):
    """Returns the error's code, or 0. Raises an exception if a process of the server has died."""
    client.sendall(struct.pack(">7I", 28 + len(body), 0x20008086, 1, procedure, 0, 1, 0) + body)
    while True:
        length, _, _, _, kind, _, status = struct.unpack(">7I", client.recv(28, socket.MSG_WAITALL))
        reply = client.recv(length - 28, socket.MSG_WAITALL)
        assert b"without returning a result" not in reply, (procedure, body)
        if kind == 1:
            return status and int.from_bytes(reply[:4], "big")


def main():
    name = sys.argv[2].encode()
    domain = struct.pack(">I", len(name)) + name + bytes(-len(name) % 4) + uuid.UUID(sys.argv[3]).bytes + bytes(4)
    stalled, client = connect(), connect()
    stalled.sendall(b"\0\0\1\0")
    assert call(client, CREATE, domain) == WRONG_STATE and call(client, OPEN, bytes(8)) == 0
    print("ok - a connection must be opened first, and a stalled one delays no other")
    for procedure in range(500):
        if call(client, procedure, b"") == NOT_SUPPORTED:
            continue
        call(client, CREATE, domain)
        for head in b"", domain, bytes(4) + domain:
            for words in range(9):
                call(client, procedure, head + bytes(4 * words))
                call(client, procedure, head + b"\xff" * 4 * words)
    print("ok - each procedure answers empty and excessive arguments")
    for length in 0, 27, 0xffffffff:
        client = connect()
        client.sendall(struct.pack(">I", length))
        assert client.recv(1) == b""
    print("ok - an impossible length ends the connection")


main()
