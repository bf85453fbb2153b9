#!/usr/bin/env python3
"""long_link.py TARGET-PORT SECONDS [BYTES-PER-SECOND]: stands between a migration's source and its target, and delays each frame.

Prints the port where it listens, and then the frames of the switch as the source sends or gets them. The confirmation of the
last round is held back until the source has sent the state, so a source that waits for it fails.
"""

import os
import queue
import socket
import struct
import sys
import threading
import time

ROUND_DONE, STATE, LOADED, PAUSED = 10, 11, 12, 22
NAMES = {ROUND_DONE: "ROUND_DONE", STATE: "STATE", LOADED: "LOADED", PAUSED: "PAUSED"}
listener = socket.create_server(("127.0.0.1", 0))
port, delay = listener.getsockname()[1], float(sys.argv[2])
rate = float(sys.argv[3]) if len(sys.argv) > 3 else float("inf")
seen = {PAUSED: threading.Event(), STATE: threading.Event()}


def read_frames(origin, frames):
    stream = origin.makefile("rb")
    try:
        while len(header := stream.read(8)) == 8:
            kind, length = struct.unpack("<II", header)
            data = stream.read(length)
            if kind in seen:
                print(NAMES[kind], flush=True)
                seen[kind].set()
            frames.put((time.monotonic() + delay, kind, header + data))
    finally:
        frames.put(None)


def write_frames(destination, frames):
    for due, kind, frame in iter(frames.get, None):
        time.sleep(max(0, due - time.monotonic()) + len(frame) / rate)
        if kind in (ROUND_DONE, LOADED) and seen[PAUSED].is_set():
            seen[STATE].wait()
            print(NAMES[kind], flush=True)
        destination.sendall(frame)
    destination.shutdown(socket.SHUT_WR)


threading.excepthook = lambda failure: issubclass(failure.exc_type, OSError) or os.abort()
print(port, flush=True)
while True:
    ends = listener.accept()[0], socket.create_connection(("127.0.0.1", int(sys.argv[1])))
    for one, other in ends, ends[::-1]:
        one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        between = queue.SimpleQueue()
        threading.Thread(target=read_frames, args=(one, between), daemon=True).start()
        threading.Thread(target=write_frames, args=(other, between), daemon=True).start()
