#!/usr/bin/env python3
"""narrow_link.py TARGET-PORT BYTES-PER-SECOND: maps a port to a migration's target, and limits each connection, as clouds do.

Prints the port where it listens, and a line for each connection when that has carried a MiB.
"""

import os
import socket
import sys
import threading
import time

listener = socket.create_server(("127.0.0.1", 0))
listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)


def carry(origin, destination):
    destination.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    carried = 0
    while data := origin.recv(1 << 16):
        destination.sendall(data)
        if carried < 1 << 20 <= carried + len(data):
            os.write(1, b"used\n")
        carried += len(data)
        time.sleep(len(data) / float(sys.argv[2]))
    destination.shutdown(socket.SHUT_WR)


threading.excepthook = lambda failure: issubclass(failure.exc_type, OSError) or os.abort()
print(listener.getsockname()[1], flush=True)
while True:
    ends = listener.accept()[0], socket.create_connection(("127.0.0.1", int(sys.argv[1])))
    for pair in ends, ends[::-1]:
        threading.Thread(target=carry, args=pair, daemon=True).start()
