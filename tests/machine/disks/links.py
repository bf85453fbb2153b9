"""links.py GUEST DIRECTORY: runs each command that touches a machine's files, while a thread keeps exchanging these files
and their directories with symbolic links. Prints a line for each command."""
import ctypes
import os
import random
import shutil
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

ATTEMPTS = 8
AT_FDCWD, RENAME_EXCHANGE = -100, 2
IN_ACCESS, IN_OPEN, IN_CLOSE_NOWRITE, IN_ALL_EVENTS, IN_ISDIR = 0x1, 0x20, 0x10, 0xFFF, 0x40000000
libc = ctypes.CDLL(None)
guest, top = os.path.abspath(sys.argv[1]), Path(sys.argv[2])
share, outside, parking = top / "share", top / "outside", top / "parking"

# Whether the machine runs, and the command. {n} counts the attempts.
COMMANDS = [
    (False, "start web"),
    (True, "restart web --timeout 0"),
    (True, "snapshot web s{n}"),
    (False, "snapshot web s{n}"),
    (False, "clone web --name other"),
    (True, "restore web first --yes"),
    (False, "restore web first --yes --disks-only"),
    (True, "set web --disk share/vm/new{n}.img,size=1M"),
    (True, "set web --disk share/vm/spare.img,ro"),
    (True, "screenshot web share/out/shot.ppm"),
    (False, "disk export web/disk0 share/out/{n}.raw"),
    (False, "disk export web/disk1 share/out/{n}.qcow2"),
    (False, "snapshot export web first share/out/{n}.ova"),
    (False, "disk move web/disk0 share/out/moved{n}.img"),
    (False, "run share/vm/kernel --name other -d --memory 32M --append test=idle --share share --disk share/vm/spare.img"),
]


def ferry(command):
    return subprocess.run(["ferry", *command.split()], cwd=top, capture_output=True, text=True, timeout=120)


def must(command):
    result = ferry(command)
    if result.returncode:
        sys.exit(f"ferry {command}: {result.stderr}")


def make_machine(shares):
    ferry("rm --force --yes web")
    for directory in share, outside, parking:
        shutil.rmtree(directory, ignore_errors=True)
    for directory in share / "vm", share / "out", parking:
        directory.mkdir(parents=True)
    shutil.copy(guest, share / "vm/kernel")
    for name in "vm/data.img", "vm/base.img", "vm/spare.img":
        (share / name).write_bytes(bytes(1 << 20))
    must("run share/vm/kernel --name web -d --memory 32M --append test=idle --screen "
         "--disk share/vm/data.img --disk share/vm/top.img,base=share/vm/base.img" + " --share share" * shares)
    must("kill web")
    must("snapshot web first")
    shutil.copytree(share, outside)  # files that would work in place of the machine's own


def watch_outside():
    watch = libc.inotify_init1(os.O_NONBLOCK)
    for directory in outside, outside / "vm", outside / "out":
        assert libc.inotify_add_watch(watch, bytes(directory), IN_ALL_EVENTS) >= 0
    return watch


def read_touched(watch):
    """The names that were opened, made or changed. Flushing a directory reveals and changes nothing."""
    names = set()
    try:
        events = os.read(watch, 1 << 20)
    except BlockingIOError:
        events = b""
    while events:
        _, mask, _, length = struct.unpack_from("iIII", events)
        if not mask & IN_ISDIR or mask & IN_ALL_EVENTS & ~(IN_ACCESS | IN_OPEN | IN_CLOSE_NOWRITE):
            names.add(events[16:16 + length].rstrip(b"\0").decode())
        events = events[16 + length:]
    os.close(watch)
    return names


def exchange(first, second):
    return libc.renameat2(AT_FDCWD, bytes(first), AT_FDCWD, bytes(second), RENAME_EXCHANGE) == 0


def keep_exchanging(is_done, pause):
    """Also the temporary files of the command get their turn. The machine's state may suffer, as from a hostile guest."""
    link = parking / "link"
    while not is_done.is_set():
        victim = random.choice([Path(directory, name) for directory, folders, files in os.walk(share) for name in folders + files])
        target = outside / victim.relative_to(share)
        if not target.exists():
            target = outside / ("vm" if victim.is_dir() else "vm/spare.img")
        link.symlink_to(target)
        if exchange(victim, link):
            time.sleep(random.random() * 0.002)
            if victim.is_symlink():
                exchange(victim, link)
        if not link.is_symlink():  # the command has replaced the link, so this is the former file
            shutil.rmtree(link, ignore_errors=True)
        link.unlink(missing_ok=True)
        time.sleep(random.random() * pause)


def attack(is_running, command):
    # A machine with a shared folder has no snapshots of its memory. Others can write to the directory all the same.
    make_machine(shares=not command.startswith(("snapshot web", "restore", "clone")))
    watch = watch_outside()
    for n in range(ATTEMPTS):
        if is_running:
            ferry("start web")
        is_done = threading.Event()
        attacker = threading.Thread(target=keep_exchanging, args=(is_done, 0.001 * (ATTEMPTS - 1 - n)))
        if n:
            attacker.start()
        try:
            (ferry if n else must)(command.format(n=n))  # the first attempt shows that the command can work
        finally:
            is_done.set()
        if n:
            attacker.join()
        if "other" in command:
            ferry("rm --force --yes other")
        elif not is_running:
            ferry("kill web")
    ferry("kill web")
    return read_touched(watch)


for running, text in COMMANDS:
    print(f"{text}:", *sorted(attack(running, text)) or ["untouched"], flush=True)
