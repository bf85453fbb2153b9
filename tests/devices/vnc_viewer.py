#!/usr/bin/env python3
"""vnc_viewer.py SOCKET STEP...: a small VNC viewer (RFC 6143) for tests. The steps:

  picture=FILE    receives the whole screen, and writes it as a PPM
  type=TEXT       presses the keys of these characters
  scancode=N      presses a key by the extension for scancodes, which the server must have agreed to
  change          waits for a change, and prints how many pixels the server has sent for it
  wait            prints "connected", and waits until the server closes the connection
"""

import socket
import struct
import sys

RAW, KEYS = 0, -258
connection = socket.socket(socket.AF_UNIX)
connection.settimeout(120)
connection.connect(sys.argv[1])
stream = connection.makefile("rb")


def read(layout):
    return struct.unpack(layout, stream.read(struct.calcsize(layout)))


def update(incremental):
    """Returns the number of pixels."""
    connection.sendall(struct.pack(">BBHHHH", 3, incremental, 0, 0, width, height))
    pixels = 0
    while not pixels:
        kind, count = read(">BxH")
        assert kind == 0
        for _ in range(count):
            x, y, w, h, encoding = read(">HHHHi")
            encodings.add(encoding)
            for row in range(y, y + h):
                screen[4 * (row * width + x):4 * (row * width + x + w)] = stream.read(4 * w)
            pixels += w * h
    return pixels


assert read("12s") == (b"RFB 003.008\n",)
connection.sendall(b"RFB 003.008\n")
assert read("BB") == (1, 1)  # one kind of security: none
connection.sendall(b"\1")
assert read(">I") == (0,)
connection.sendall(b"\1")
width, height, length = read(">HH16xI")
print(stream.read(length).decode(), width, height)
screen, encodings = bytearray(4 * width * height), set()
connection.sendall(struct.pack(">B3x4B3H3B3x", 0, 32, 24, 0, 1, 255, 255, 255, 0, 8, 16))  # red comes first
connection.sendall(struct.pack(">BxHii", 2, 2, RAW, KEYS))
for step, _, value in (argument.partition("=") for argument in sys.argv[2:]):
    if step == "picture":
        update(0)
        rgb = screen[:]
        del rgb[3::4]
        with open(value, "wb") as file:
            file.write(b"P6\n%d %d\n255\n" % (width, height) + rgb)
    elif step == "type":
        connection.sendall(b"".join(struct.pack(">BB2xI", 4, down, ord(c)) for c in value for down in (1, 0)))
    elif step == "scancode":
        assert KEYS in encodings
        connection.sendall(b"".join(struct.pack(">BBHII", 255, 0, down, 0, int(value, 0)) for down in (1, 0)))
    elif step == "change":
        print("changed", update(1))
    elif step == "wait":
        print("connected", flush=True)
        stream.read()
