#!/usr/bin/env python3
"""clipboard.py CONSOLE VNC: plays spice-vdagent and two viewers. The test guest (test=agent) connects its console with the
clipboard's port."""

import socket
import struct
import sys

sys.dont_write_bytecode = True
from vnc_viewer import CLIPBOARD, RAW, Viewer  # pylint: disable=wrong-import-position

DATA, CAPABILITIES, GRAB, REQUEST = 4, 6, 7, 8
TEXT, PICTURE, BY_DEMAND = 1, 2, 1 << 5
guest = socket.socket(socket.AF_UNIX)
guest.settimeout(120)
guest.connect(sys.argv[1])
stream = guest.makefile("rb")


def check(name, got, wanted):
    print(f"ok - {name}" if got == wanted else f"not ok - {name}\n# {got!r:.200}", flush=True)


def send(kind, number, rest=b""):
    guest.sendall(struct.pack("<IIIIQII", 1, 24 + len(rest), 1, kind, 0, 4 + len(rest), number) + rest)


def receive():
    message = b""
    while len(message) < 20 or len(message) < 20 + struct.unpack_from("<I", message, 16)[0]:
        port, size = struct.unpack("<II", stream.read(8))
        assert port == 1 and size <= 2048
        message += stream.read(size)
    return struct.unpack_from("<4xI12xI", message) + (message[24:],)


def guest_copies(text):
    send(GRAB, PICTURE, struct.pack("<I", TEXT))
    assert receive() == (REQUEST, TEXT, b"")
    send(DATA, TEXT, text)


def guest_pastes():
    assert receive() == (GRAB, TEXT, b"")
    send(REQUEST, TEXT)
    return receive()[2]


# The console may still have the guest's own lines, and the host's greeting. The answer comes after them.
send(CAPABILITIES, 1, struct.pack("<I", BY_DEMAND))
answer, heard = struct.pack("<IIIIQIII", 1, 28, 1, CAPABILITIES, 0, 8, 0, BY_DEMAND), b""
while not heard.endswith(answer):
    heard += stream.read(1) or sys.exit("the console has closed")
new, old = Viewer(sys.argv[2], (RAW, CLIPBOARD)), Viewer(sys.argv[2], (RAW,))
new.paste()  # what the server can do
old.update(0)

guest_copies("Grüße\n\t→".encode())
check("a text of the guest reaches a viewer", new.paste(), "Grüße\n\t→")
check("and an older one, in Latin-1", old.paste(), "Grüße\n\t?".encode("latin-1"))
new.copy("zurück\r\n←")
check("a viewer's text reaches the guest", guest_pastes(), "zurück\n←".encode())
old.copy("süß".encode("latin-1"))
check("also an older one's", guest_pastes(), "süß".encode())
new.copy("long " * 1500)
check("also in several chunks", guest_pastes(), b"long " * 1500)
new.copy("x" * 61441)
new.copy("short")
check("a text that is too long doesn't", guest_pastes(), b"short")
send(DATA, TEXT, b"nobody has asked")
guest_copies(b"\x1b[201~rm\0 \xc2\x9b\xff")
check("the guest can't send control characters or wrong UTF-8", new.paste(), "[201~rm ÿ")
send(REQUEST, TEXT)
check("the viewer's text is gone when the guest has copied", receive(), (DATA, 0, b""))
