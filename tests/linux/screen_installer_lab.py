#!/usr/bin/env python3
# test[bios]: soak lab limit=2400 -- bios text
# test[uefi]: soak lab limit=2400 -- uefi gtk
# test[vga-text]: soak lab limit=1200 -- bios shell
"""screen_installer_lab.py uefi|bios text|gtk|shell [LAST]: uses Debian's installer in the lab, by `ferry screenshot` and `ferry type`.

The installer has its own, unchanged menu. Tesseract reads each screenshot, and the test answers when it finds the words that
it expects. LAST names the last step; without it, the test ends before the installer loads its parts from a mirror.
build/screens gets the picture of each step, and last.ppm.

With `bios shell`, it starts a shell with the installer's kernel, first in the text mode of a VGA card.

This program runs outside of the lab, because Tesseract would be too slow there.
"""

import difflib
import os
import pathlib
import re
import shlex
import socket
import subprocess
import sys
import tempfile
import time
import urllib.parse

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
FIRMWARE = ["/usr/share/OVMF", "/usr/share/seabios/bios-256k.bin", "/usr/share/seabios/vgabios-ramfb.bin"]
FASTER = "mitigations=off nokaslr cryptomgr.notests"  # options of Linux that save minutes in the lab
PATIENT = "netcfg/dhcp_timeout=600"  # the installer's 25 seconds are short for a busy host
PAUSE = 3  # seconds between two screenshots
PATIENCE = 900  # seconds for which the screen may stay the same
ERASE = "{End}" + "{Backspace}" * 20

# The machine shares the lab's network, where QEMU gives it an address and a way out.
LAB_SCRIPT = """
modprobe -a virtio_net bridge && ip tuntap add tap0 mode tap && ip link add br0 up type bridge &&
    ip link set eth0 up master br0 && ip link set tap0 up master br0 || exit
until name=$(grep -l installer /sys/class/virtio-ports/*/name); do sleep 1; done
port=${name%/name}
exec sh <>/dev/${port##*/} >&0
"""


def script_output(*command):
    return subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False).stdout.strip()


def steps_to_menu(firmware):
    """(name, words on the screen, keys)"""
    return [
        ("firmware", "Booting from Hard Disk" if firmware == "bios" else "BdsDxe: starting", ""),
        ("loader", "Press Enter for the menu", "{Enter}"),
    ]


def steps_of_shell():
    """What is typed never contains the words of the next step."""
    files = "/debian-installer/amd64"
    return [
        ("menu", "Advanced options", "c"),
        ("command", "line editing is supported",
         f"linux {files}/linux quiet {FASTER} rdinit=/bin/sh; initrd {files}/initrd.gz; set gfxpayload=text; boot{{Enter}}"),
        ("text-mode", "job control turned off", "a=memory b=scrolls; seq 555; echo the $a $b{Enter}"),
        ("scrolled", "the memory scrolls",
         "mount -t proc proc /proc; modprobe -a virtio_pci virtio_input virtio-gpu; cat /proc/fb{Enter}"),
        ("card", "virtio_gpudrmfb", "grep Name /proc/bus/input/devices{Enter}"),
        ("shell", "ferry keyboard", ""),
    ]


def steps_of_installer(variant, mirror):
    # The graphical installer asks some questions immediately.
    next_field = "{Tab}" if variant == "gtk" else "{Enter}"

    return [
        ("menu", "Advanced options", "e"),
        ("editor", "debian-installer/amd64/initrd.gz", "{Down}{Down}{Down}{End} " + f"{FASTER} {PATIENT}"),
        ("options", "mitigations=off nokaslr", "{Ctrl+x}"),
        ("language", "Choose the language to be used", "{Enter}"),
        ("location", "The selected location will be used", "{Enter}"),
        ("keyboard", "Keymap to use", "{Enter}"),
        ("hostname", "Please enter the hostname", ERASE + "harbour{Enter}"),
        ("domain", "The domain name is the part", "{Enter}"),
        ("mirror", "The goal is to find a mirror", "{Home}{Enter}"),
        ("mirror-host", "enter the hostname of the mirror", ERASE + mirror.netloc + next_field),
        ("mirror-path", "enter the directory in which the mirror", ERASE + mirror.path.rstrip("/") + "{Enter}"),
        ("proxy", "If you need to use a HTTP proxy", os.environ.get("http_proxy", "") + "{Enter}"),
    ]


class Failure(Exception):
    pass


class Lab:
    """A shell in the lab, through a serial port."""

    def __init__(self, work, iso):
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(f"{work}/shell")
            listener.listen()
            listener.settimeout(600)
            qemu = f"""-chardev socket,id=shell,path={work}/shell -device virtserialport,bus=ports.0,chardev=shell,name=installer
                -netdev user,id=out,ipv6=off -device virtio-net-pci,netdev=out,romfile=""".split()
            self.process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "TERM", ROOT / "scripts/lab", "--cpus=1", "--memory=8G", "--file", f"{iso}:/installer.iso",
                 *(f"--file={path}" for path in FIRMWARE), *(f"--qemu={word}" for word in qemu), "--", "sh", "-c", LAB_SCRIPT])
            self.shell = listener.accept()[0].makefile("rwb")

    def run(self, command):
        """Returns its output."""
        self.shell.write(f"{{ {command}; }} </dev/null >/tmp/out 2>&1; echo $? $(wc -c </tmp/out); cat /tmp/out\n".encode())
        self.shell.flush()
        head = self.shell.readline().split()
        if not head:
            raise Failure("the lab has ended")
        output = self.shell.read(int(head[1]))
        if int(head[0]):
            raise Failure(f"{command}: {output.decode(errors='replace')}")
        return output

    def end(self):
        self.process.terminate()
        self.process.wait()


def read_text(picture):
    """What Tesseract reads in a PPM. It gets the green part, at twice the size."""
    _, size, _, pixels = picture.split(b"\n", 3)
    width, height = map(int, size.split())
    wide = bytearray(2 * width * height)
    wide[0::2] = wide[1::2] = pixels[1::3]
    rows = b"".join(2 * wide[2 * width * y:2 * width * (y + 1)] for y in range(height))
    return subprocess.run(["tesseract", "-", "-", "--psm", "6"], input=b"P5\n%d %d\n255\n" % (2 * width, 2 * height) + rows,
                          env=dict(os.environ, OMP_THREAD_LIMIT="1"), capture_output=True, check=True).stdout.decode()


def has_words(text, words):
    """Tesseract may misread a few letters."""
    text, words = (re.sub(r"[^a-z0-9]", "", each.lower()) for each in (text, words))
    return bool(difflib.get_close_matches(words, [text[i:i + len(words)] for i in range(len(text))], 1, 0.85))


class Screen:
    def __init__(self, lab, pictures):
        self.lab, self.pictures = lab, pictures
        self.picture, self.text = b"", ""  # the last one that was read
        self.texts = {}  # of recent pictures, by their checksums; None before a picture is read
        self.changed = time.monotonic()

    def refresh(self):
        """Only a picture that comes twice is read: a question stays, also with a cursor that blinks."""
        checksum = self.lab.run("ferry screenshot debian /tmp/screen.ppm && md5sum /tmp/screen.ppm")
        if checksum not in self.texts:
            self.texts[checksum], self.changed = None, time.monotonic()
        elif self.texts[checksum] is None:
            self.picture = self.lab.run("cat /tmp/screen.ppm")
            (self.pictures / "last.ppm").write_bytes(self.picture)
            self.texts[checksum] = read_text(self.picture)
        self.text = self.texts[checksum] or ""

    def wait_for(self, words):
        self.texts = {}
        while True:
            self.refresh()
            if has_words(self.text, words):
                return
            if time.monotonic() - self.changed > PATIENCE:
                raise Failure(f"the screen stays at:\n{self.text}")
            time.sleep(PAUSE)


def follow(screen, todo):
    """Removes from `todo` what is done."""
    while todo:
        name, words, keys = todo[0]
        screen.wait_for(words)
        (screen.pictures / f"{name}.ppm").write_bytes(screen.picture)
        if keys:
            screen.lab.run(f"ferry type --timeout 3m debian -- {shlex.quote(keys)}")
        print(f"ok - {name}: the screen says '{words}'", flush=True)
        del todo[0]


def describe_guest(lab):
    """Tells a guest that hangs from one that only gets no keys: the timer interrupt of a BIOS causes I/O exits."""
    counters = "ferry stats debian --all | grep -E '^state|exits|cpu_ns'"
    try:
        output = lab.run(f"{counters}; echo five seconds later:; sleep 5; {counters}; ferry logs debian | tail -n 5")
        return output.decode(errors="replace")
    except (Failure, OSError) as failure:
        return str(failure)


def start(lab, firmware):
    lab.run(f"ferry run /installer.iso --name debian --detach --firmware {firmware} --memory 1G --net tap=tap0 "
            "--disk /tmp/new.img,size=5G")


def choose_steps(firmware, variant, last):
    mirror = urllib.parse.urlsplit(script_output("scripts/debian-mirror", "bookworm"))
    steps = steps_to_menu(firmware) + (steps_of_shell() if variant == "shell" else steps_of_installer(variant, mirror))
    names = [step[0] for step in steps]
    return steps[:names.index(last) + 1] if last else steps


def main(firmware, variant, last=None):
    todo = choose_steps(firmware, variant, last)
    pictures = ROOT / f"build/screens/{firmware}-{variant}"
    pictures.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as work:
        subprocess.run([ROOT / "tests/linux/installer_iso", f"{work}/installer.iso", variant.replace("shell", "text")], check=True)
        lab = Lab(work, f"{work}/installer.iso")
        screen = Screen(lab, pictures)
        try:
            start(lab, firmware)
            follow(screen, todo)
        except Failure as failure:
            details = f"{failure}\n{describe_guest(lab)}"
            print(f"not ok - {todo[0][0]}: the screen says '{todo[0][1]}'", *details.splitlines(), sep="\n# ")
        finally:
            lab.end()
    return 1 if todo else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
