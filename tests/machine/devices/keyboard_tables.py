#!/usr/bin/env python3
"""keyboard_tables.py SOCKET CONSOLE: sends whole tables of keys by VNC, and checks the scancodes that the guest prints."""

import re
import sys
import time
from pathlib import Path

from vnc_viewer import Viewer

SHIFT, RIGHT_SHIFT, CONTROL, CAPS_LOCK, RIGHT_ALT, ALT_GR, ESCAPE = 0xffe1, 0xffe2, 0xffe3, 0xffe5, 0xffea, 0xfe03, 0xff1b
# The US layout, by the scancodes of set 1.
PLAIN = "\0\0001234567890-=\0\0qwertyuiop[]\0\0asdfghjkl;'`\0\\zxcvbnm,./\0*\0 " + 16 * "\0" + "-\0\0\0+"
SHIFTED = '\0\0!@#$%^&*()_+\0\0QWERTYUIOP{}\0\0ASDFGHJKL:"~\0|ZXCVBNM<>?\0*\0 '
ASCII = "".join(map(chr, range(32, 127)))
viewer = Viewer(sys.argv[1])


def received():
    return bytes(map(int, re.findall(r"keyboard byte=(\d+)\.", Path(sys.argv[2]).read_text())))


def taps(symbols):
    return [(symbol, down) for symbol in symbols for down in (1, 0)]


def holding(modifiers, events):
    return [(symbol, 1) for symbol in modifiers] + events + [(symbol, 0) for symbol in modifiers]


def effect(events=(), scancodes=()):
    """Returns the bytes that the guest gets. Escape shows where they end."""
    start, limit = len(received()), time.monotonic() + 60
    for scancode, down in taps(scancodes):
        viewer.send("BBHII", 255, 0, down, 0, scancode)
    for symbol, down in [*events, *taps([ESCAPE])]:
        viewer.send("BB2xI", 4, down, symbol)
    while not received()[start:].endswith(b"\x01\x81"):
        assert time.monotonic() < limit, "the keys don't arrive"
        time.sleep(0.02)
    return received()[start:-2]


def typed(events):
    """Returns what a guest with the US layout reads. Ctrl and Alt show as a ^ before the character."""
    held, text = set(), ""
    for byte in effect(events).replace(b"\xe0", b""):
        if byte & 0x80:
            held.discard(byte & 0x7f)
            continue
        held.add(byte)
        if byte not in (0x2a, 0x36, 0x1d, 0x38):
            text += "^" * bool(held & {0x1d, 0x38}) + (SHIFTED if held & {0x2a, 0x36} else PLAIN)[byte]
    return text + "".join(f"<{key:#x} is down>" for key in held)


def check(name, got, expected):
    print(f"ok - {name}" if got == expected else f"not ok - {name}\n# {got!r} instead of {expected!r}")


for name, modifiers in ("nothing", []), ("Shift", [SHIFT]), ("the right Shift and AltGr", [RIGHT_SHIFT, ALT_GR]):
    check(f"all of ASCII, while the viewer holds {name}", typed(holding(modifiers, taps(map(ord, ASCII)))), ASCII)
check("Caps Lock isn't applied twice", typed(taps([CAPS_LOCK, ord("A")])), "A")
check("Windows' AltGr", typed(holding([CONTROL, RIGHT_ALT], taps(b"@[|"))), "@[|")
check("a shortcut keeps its Shift", typed(holding([CONTROL, SHIFT], taps(b"t"))), "^T")
check("a key that is released as another character", typed(holding([SHIFT], [(ord("/"), 1)]) + [(ord("7"), 0)]), "/")
check("the keypad's characters", typed(taps(range(0xffaa, 0xffba))), "*+,-./0123456789")
check("the keypad's cursor keys", effect(taps(range(0xff95, 0xff9d)))[1::4], bytes.fromhex("474b484d5049514f"))

plain = [*range(0x02, 0x54), *range(0x56, 0x5a), 0x5c, 0x70, 0x73, *range(0x76, 0x7a), 0x7b, 0x7d, 0x7e]
check("the scancodes of American, European, Brazilian and Japanese keyboards", effect(scancodes=plain),
      b"".join(bytes([code, code | 0x80]) for code in plain))
extended = bytes.fromhex("9c9da0aeb0b5b7b8c6c7c8c9cbcdcfd0d1d2d3dbdcdd")
check("the extended scancodes", effect(scancodes=extended), b"".join(bytes([0xe0, code & 0x7f, 0xe0, code]) for code in extended))
check("the Korean keys, and Print", effect(scancodes=[0x71, 0x72, 0xf1, 0xf2, 0x54]), bytes.fromhex("f1f2f1f2e037e0b7"))
