#!/usr/bin/env python3
"""Opens a machine's console over a WebSocket, as a browser does.

    web_console.py NAME ADDRESS:PORT MACHINE CLIENT-DIRECTORY UNTIL [--send TEXT] [--origin ORIGIN] [--stay] [--fill]
        [--token TOKEN]

NAME is that of the server's certificate. Sends TEXT, prints what arrives, and ends when that has UNTIL. With --stay it
only ends when the server does, and prints the reason. With --fill it sends input until no more is taken, and leaves
without a goodbye. A refusal is printed as its status and its text.
"""

import argparse
import base64
import hashlib
import os
import socket
import ssl
import struct
import sys


class Connection:
    def __init__(self, options):
        context = ssl.create_default_context(cafile=f"{options.client}/ca.pem")
        context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
        host, port = options.address.rsplit(":", 1)
        plain = socket.create_connection((host, int(port)), timeout=60)
        self.tls = context.wrap_socket(plain, server_hostname=options.name)
        self.pending = b""

    def read(self, length):
        while len(self.pending) < length:
            piece = self.tls.recv(65536)
            if not piece:
                raise EOFError
            self.pending += piece
        result, self.pending = self.pending[:length], self.pending[length:]
        return result

    def handshake(self, options):
        key = base64.b64encode(os.urandom(16)).decode()
        lines = [
            f"GET /v1/machines/{options.machine}/{options.what} HTTP/1.1",
            f"Host: {options.name}:{options.address.rsplit(':', 1)[1]}",
            "Upgrade: websocket",
            "Connection: Upgrade",
            "Sec-WebSocket-Version: 13",
            f"Sec-WebSocket-Key: {key}",
        ]
        if options.token:
            lines.append(f"Authorization: Bearer {options.token}")
        else:  # as a browser does
            with open(f"{options.client}/token") as file:
                lines.append(f"Cookie: __Host-ferry={file.read().strip()}")
        if options.origin:
            lines.append(f"Origin: {options.origin}")
        self.tls.sendall(("\r\n".join(lines) + "\r\n\r\n").encode())
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += self.read(1)
        status = int(head.split()[1])
        if status != 101:
            length = [int(line.split(b":")[1]) for line in head.split(b"\r\n") if line.lower().startswith(b"content-length")]
            print(status, self.read(length[0]).decode())
            sys.exit(1)
        expected = base64.b64encode(hashlib.sha1((key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11").encode()).digest())
        assert expected in head, head

    def send(self, opcode, data):
        mask = os.urandom(4)
        size = struct.pack("!B", 0x80 | len(data)) if len(data) < 126 else struct.pack("!BH", 0x80 | 126, len(data))
        masked = bytes(byte ^ mask[i % 4] for i, byte in enumerate(data))
        self.tls.sendall(bytes([0x80 | opcode]) + size + mask + masked)

    def receive(self):
        first, length = self.read(2)
        if length == 126:
            length = struct.unpack("!H", self.read(2))[0]
        elif length == 127:
            length = struct.unpack("!Q", self.read(8))[0]
        return first & 15, self.read(length)


def main():
    parser = argparse.ArgumentParser()
    for name in ("name", "address", "machine", "client", "until"):
        parser.add_argument(name)
    parser.add_argument("--what", default="console")
    parser.add_argument("--send")
    parser.add_argument("--origin")
    parser.add_argument("--token")
    parser.add_argument("--stay", action="store_true")
    parser.add_argument("--fill", action="store_true")
    options = parser.parse_args()
    connection = Connection(options)
    connection.handshake(options)
    if options.fill:
        connection.tls.settimeout(5)
        try:
            while True:
                connection.send(2, bytes(60000))
        except TimeoutError:
            return 0
    connection.send(9, b"ping")
    if options.send:
        connection.send(2, options.send.encode())
    output, ponged = b"", False
    while options.stay or not (ponged and options.until.encode() in output):
        opcode, data = connection.receive()
        if opcode == 8:
            print(f"closed: {struct.unpack('!H', data[:2])[0]} {data[2:].decode()}")
            return 0 if options.stay else 1
        ponged = ponged or (opcode == 10 and data == b"ping")
        if opcode == 2:
            output += data
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()
    connection.send(8, struct.pack("!H", 1000))
    while connection.receive()[0] != 8:
        pass
    return 0


if __name__ == "__main__":
    sys.exit(main())
