#!/usr/bin/env python3
"""Takes the place of a host that has an image, and tells each receiver for ever that it is the turn of others.

    choking_host.py HOST:PORT TLS-DIRECTORY LIST-OF-PIECES

Prints a line for each such answer. cluster/images/image_wire.h describes the protocol.
"""
import socket
import ssl
import struct
import sys
import threading
import time

LIST, WANT, CHOKED = 1, 2, 5
address, directory, pieces = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(directory + "/host.pem", directory + "/host.key")
context.set_alpn_protocols(["ferry-stream/1"])


def answer(kind):
    if kind == WANT:
        time.sleep(0.5)
        print("choked", flush=True)
        return CHOKED, b""
    with open(pieces, "rb") as file:
        return kind, file.read() if kind == LIST else b""


def serve(connection):
    try:
        with context.wrap_socket(connection, server_side=True) as stream, stream.makefile("rb") as requests:
            requests.readline()
            stream.sendall(b'{"ok": true}\n')
            while True:
                kind, length = struct.unpack("<BI", requests.read(5))
                requests.read(length)
                kind, body = answer(kind)
                stream.sendall(struct.pack("<BI", kind, len(body)) + body)
    except (OSError, struct.error):
        pass  # the receiver has gone


host, port = address.rsplit(":", 1)
with socket.create_server((host, int(port))) as server:
    while True:
        threading.Thread(target=serve, args=(server.accept()[0],), daemon=True).start()
