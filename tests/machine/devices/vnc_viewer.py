#!/usr/bin/env python3
"""vnc_viewer.py PLACE STEP...: a small VNC viewer (RFC 6143) for tests. PLACE is a Unix socket, or a port at loopback.
The environment has the password (VNC_PASSWORD), and the CA of a server with TLS (VNC_CA). The steps:

  picture=FILE    receives the whole screen, and writes it as a PPM
  type=TEXT       presses the keys of these characters
  scancode=N      presses a key by the extension for scancodes, which the server must have agreed to
  hold=KEYSYM     presses a key, and doesn't release it
  change          waits for a change, and prints how many pixels the server has sent for it
  request         requests one pixel, and doesn't read the response
  ask=WxH         asks the guest for that size
  size=WxH        waits until the screen has that size
  stall           sends a long message so slowly that it never ends, prints "connected", and waits as below
  wait            prints "connected", and waits until the server closes the connection

Other tests import the class.
"""

import os
import select
import socket
import ssl
import struct
import subprocess
import sys
import zlib

RAW, KEYS, SIZE, CLIPBOARD = 0, -258, -308, 0xc0a1e5ce - 2**32
PROVIDE_TEXT = 1 << 28 | 1


class Viewer:
    def __init__(self, place, encodings=(RAW, KEYS, SIZE)):
        self.connection = socket.socket(socket.AF_INET if place.isdigit() else socket.AF_UNIX)
        self.connection.settimeout(120)
        self.connection.connect(("127.0.0.1", int(place)) if place.isdigit() else place)
        assert self.read("12s") == (b"RFB 003.008\n",)
        self.send("12s", b"RFB 003.008\n")
        self.log_in()
        self.send("B", 1)
        self.width, self.height, length = self.read("HH16xI")
        self.name = self.receive(length).decode()
        self.screen, self.encodings = bytearray(4 * self.width * self.height), set()
        self.send("B3x4B3H3B3x", 0, 32, 24, 0, 1, 255, 255, 255, 0, 8, 16)  # red comes first
        self.send(f"BxH{len(encodings)}i", 2, len(encodings), *encodings)

    def receive(self, length):
        data = b""
        while len(data) < length:
            data += self.connection.recv(length - len(data)) or sys.exit("the server has closed the connection")
        return data

    def read(self, layout):
        return struct.unpack(">" + layout, self.receive(struct.calcsize(">" + layout)))

    def send(self, layout, *values):
        self.connection.sendall(struct.pack(">" + layout, *values))

    def log_in(self):
        kind = 19 if "VNC_CA" in os.environ else 2 if "VNC_PASSWORD" in os.environ else 1
        offer = self.read("BB")
        self.send("B", kind)
        if offer != (1, kind):
            self.receive(1)  # a server that continues would accept less than it has offered
        if kind == 19:
            assert self.read("BB") == (0, 2)
            self.send("BB", 0, 2)
            assert self.read("BBI") == (0, 1, 261)
            self.send("I", 261)
            assert self.read("B") == (1,)
            context = ssl.create_default_context(cafile=os.environ["VNC_CA"])
            context.verify_flags = ssl.VERIFY_DEFAULT
            self.connection = context.wrap_socket(self.connection, server_hostname="screen.example")
        if kind != 1:
            # DES, which is Triple DES with one key. Its bits are in the reverse order.
            key = bytes(int(f"{byte:08b}"[::-1], 2) for byte in os.environ["VNC_PASSWORD"].encode())
            self.connection.sendall(subprocess.check_output(["openssl", "enc", "-des-ede3", "-nopad", "-K", 3 * key.hex()],
                                                            input=self.receive(16)))
        if self.read("I") != (0,):
            sys.exit(self.receive(*self.read("I")).decode())

    def request(self, incremental):
        self.send("BBHHHH", 3, incremental, 0, 0, self.width, self.height)

    def take_size(self, width, height):
        """The extension ExtendedDesktopSize. Its message answers a request, but has no pixels."""
        self.receive(16 * self.read("B3x")[0])
        if (width, height) != (self.width, self.height):
            self.width, self.height, self.screen = width, height, bytearray(4 * width * height)
        self.request(1)

    def ask_for_size(self, width, height):
        self.send("BxHHBxI4HI", 251, width, height, 1, 0, 0, 0, width, height, 0)

    def update(self, incremental):
        """Returns the number of pixels."""
        self.request(incremental)
        pixels = 0
        while not pixels:
            kind, count = self.read("BxH")
            assert kind == 0
            for _ in range(count):
                x, y, w, h, encoding = self.read("HHHHi")
                self.encodings.add(encoding)
                if encoding == SIZE:
                    self.take_size(w, h)
                    continue
                for row in range(y, y + h):
                    self.screen[4 * (row * self.width + x):4 * (row * self.width + x + w)] = self.receive(4 * w)
                pixels += w * h
        return pixels

    def copy(self, text):
        """Sends bytes as older viewers do, and a string by the extension for UTF-8."""
        if isinstance(text, bytes):
            self.send(f"B3xi{len(text)}s", 6, len(text), text)
            return
        packer = zlib.compressobj()
        data = packer.compress(struct.pack(">I", len(text.encode()) + 1) + text.encode() + b"\0") + packer.flush(zlib.Z_SYNC_FLUSH)
        self.send(f"B3xiI{len(data)}s", 6, -4 - len(data), PROVIDE_TEXT, data)

    def paste(self):
        """Waits for the server's next message about the clipboard. Returns its text, as copy() takes it, or None."""
        kind, length = self.read("B3xi")
        assert kind == 3
        data = self.receive(abs(length))
        if length >= 0:
            return data
        if struct.unpack_from(">I", data) != (PROVIDE_TEXT,):
            return None
        return zlib.decompressobj().decompress(data[4:])[4:-1].decode()

    def wait(self, trickle=b""):
        print("connected", flush=True)
        try:
            while not select.select([self.connection], [], [], 1)[0] or self.connection.recv(1 << 16):
                self.connection.sendall(trickle)
        except ConnectionError:
            pass


def main(place, *steps):
    viewer = Viewer(place)
    print(viewer.name, viewer.width, viewer.height)
    for step, _, value in (argument.partition("=") for argument in steps):
        if step == "picture":
            viewer.update(0)
            rgb = viewer.screen[:]
            del rgb[3::4]
            with open(value, "wb") as file:
                file.write(b"P6\n%d %d\n255\n" % (viewer.width, viewer.height) + rgb)
        elif step == "type":
            viewer.connection.sendall(b"".join(struct.pack(">BB2xI", 4, down, ord(c)) for c in value for down in (1, 0)))
        elif step == "scancode":
            assert KEYS in viewer.encodings
            viewer.connection.sendall(b"".join(struct.pack(">BBHII", 255, 0, down, 0, int(value, 0)) for down in (1, 0)))
        elif step == "hold":
            viewer.send("BB2xI", 4, 1, int(value, 0))
        elif step == "change":
            print("changed", viewer.update(1))
        elif step == "request":
            viewer.send("BBHHHH", 3, 0, 0, 0, 1, 1)
        elif step == "ask":
            viewer.ask_for_size(*map(int, value.split("x")))
        elif step == "size":
            while f"{viewer.width}x{viewer.height}" != value:
                viewer.update(1)
        elif step == "stall":
            viewer.send("B3xi", 6, 1 << 19)
            viewer.wait(b"x")
        elif step == "wait":
            viewer.wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
