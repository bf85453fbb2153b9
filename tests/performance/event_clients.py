#!/usr/bin/env python3
"""Opens event streams of a ferryd, reads them, and reports what has come.

    event_clients.py NAME ADDRESS:PORT CLIENT-DIRECTORY NUMBER

Prints "ready" when all are open. After each line on standard input it prints how many events and how many messages without
one have come since, and how many streams are still open.
"""

import selectors
import socket
import ssl
import sys


def connect(name, address, context, token):
    host, port = address.rsplit(":", 1)
    stream = context.wrap_socket(socket.create_connection((host, int(port)), timeout=60), server_hostname=name)
    stream.sendall(f"GET /v1/events HTTP/1.1\r\nHost: {name}\r\nAuthorization: Bearer {token}\r\n\r\n".encode())
    head = b""
    while b"\r\n\r\n" not in head:
        head += stream.recv(4096)
    if b" 200 " not in head.split(b"\r\n")[0]:
        sys.exit(head.decode())
    stream.setblocking(False)
    return stream


class Streams:
    def __init__(self):
        self.selector = selectors.DefaultSelector()
        self.open = self.events = self.others = 0

    def add(self, stream):
        self.selector.register(stream, selectors.EVENT_READ)
        self.open += 1

    def read(self, stream):
        try:
            data = stream.recv(65536)
        except ssl.SSLWantReadError:
            return
        count = data.count(b"data: ")
        self.events += count
        self.others += count == 0
        if not data:
            self.selector.unregister(stream)
            self.open -= 1

    def serve(self, timeout):
        """Returns whether there is input."""
        ready = [key.fileobj for key, _ in self.selector.select(timeout)]
        for one in ready:
            if one is not sys.stdin:
                self.read(one)
        return sys.stdin in ready


def main():
    name, address, client, number = sys.argv[1:]
    context = ssl.create_default_context(cafile=f"{client}/ca.pem")
    with open(f"{client}/token") as file:
        token = file.read().strip()
    streams = Streams()
    for _ in range(int(number)):
        streams.add(connect(name, address, context, token))
        streams.serve(0)
    streams.selector.register(sys.stdin, selectors.EVENT_READ)
    print("ready", flush=True)
    while True:
        if not streams.serve(None):
            continue
        if not sys.stdin.readline():
            return
        print(f"{streams.events} events, {streams.others} others, {streams.open} streams", flush=True)
        streams.events = streams.others = 0


if __name__ == "__main__":
    main()
