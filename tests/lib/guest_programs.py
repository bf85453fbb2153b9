"""guest_programs.py PROGRAM DIRECTORY RUNTIME_DIR...: gives each machine with "test=program" a ferry-guest.

The program runs in a container that can write only below DIRECTORY, and follows its machine from one runtime directory to
another. See guest_program.sh. GUEST_CONTAINER names a script that starts another container (debian_guest.sh).
"""
import contextlib
import glob
import json
import os
import socket
import subprocess
import sys
import threading
import time

BEGIN, END = b"\xf5", b"\xf6"
READY = BEGIN + bytes([16]) + bytes(16) + END
NO_CLIENT_RETURNS = BEGIN + bytes([18]) + bytes(16) + END  # for a restored guest, after what it was still sending
CONTAINER = """
mkdir -p etc/ssh usr dev proc root run tmp var
if [ ! -e etc/passwd ]; then
    echo root:x:0:0::/root:/bin/sh >etc/passwd
    echo 0123 >etc/machine-id
    mkdir -p run/log/journal/0123
    ln -s usr/bin usr/sbin usr/lib usr/lib64 .
fi
cp -f "$0" ferry-guest
mount --rbind -o ro /usr usr
mount --rbind /dev dev
[ ! -e dev/kmsg ] || mount --bind /dev/null dev/kmsg
mount --rbind /proc proc
mount --bind ../home root
exec chroot . sh -c '/ferry-guest root --container; :'
"""


class Guest:
    def __init__(self, uuid):
        root = f"{sys.argv[2]}/{uuid}"
        os.makedirs(root, exist_ok=True)
        self.port, theirs = socket.socketpair()
        self.console, self.lock = None, threading.Lock()
        small = ["unshare", "-Urmunpf", "--kill-child", "sh", "-ec", CONTAINER, sys.argv[1]]
        with theirs:
            self.container = subprocess.Popen(os.environ.get("GUEST_CONTAINER", small), stdin=theirs, cwd=root)
        self.machine_pid = None
        threading.Thread(target=self.pass_output, daemon=True).start()

    def pass_output(self):
        for frames in whole_frames(self.port):
            with self.lock, contextlib.suppress(OSError, AttributeError):
                self.console.sendall(frames)

    def attach(self, console):
        # Unlike a real guest, this one misses frames until it has found the machine. READY makes the clients repeat them.
        with self.lock:
            self.console = console
            console.sendall(READY)
        for frames in whole_frames(console):
            self.port.sendall(frames)


def whole_frames(connection):
    rest = b""
    with contextlib.suppress(OSError):
        while data := connection.recv(65536):
            frames, end, rest = (rest + data).rpartition(END)
            yield frames + end


def connect(path):
    connection = socket.socket(socket.AF_UNIX)
    directory = os.open(os.path.dirname(path), os.O_PATH)  # the whole path may be too long for a socket
    try:
        connection.connect(f"/proc/self/fd/{directory}/{os.path.basename(path)}")
    finally:
        os.close(directory)
    return connection


def ask(machine, method):
    with connect(f"{machine}/control.sock") as control, control.makefile() as lines:
        control.sendall(json.dumps({"id": 1, "method": method}).encode() + b"\n")
        lines.readline()
        return json.loads(lines.readline())["result"]


def reads_virtio_console(machine):
    """Input goes to the serial port until the guest has printed something at the other console, in this process."""
    with open(f"{machine}/console.log", "rb") as log:
        output = log.read()
    return output and output.rfind(b"agent port=") >= output.rfind(b"start boot=")


def follow(machine, guests):
    with contextlib.suppress(OSError, ValueError, KeyError):
        summary = ask(machine, "query")
        if not summary.get("guest_program") or not reads_virtio_console(machine):
            return
        with connect(f"{machine}/console.sock") as console:
            guest = guests.get(summary["uuid"])
            if guest and guest.machine_pid != summary["pid"] and not os.path.exists(f"{machine}/console.earlier"):
                guest.container.kill()  # the guest has booted again
                guest.container.wait()
                guest = None
            with open(f"{machine}/console.log", "rb") as log:
                if guest and guest.machine_pid != summary["pid"] and NO_CLIENT_RETURNS in log.read():
                    guest.port.sendall(NO_CLIENT_RETURNS)
            guest = guests[summary["uuid"]] = guest or Guest(summary["uuid"])
            guest.machine_pid = summary["pid"]
            guest.attach(console)


def main():
    guests, threads = {}, {}
    while True:
        for path in (path for directory in sys.argv[3:] for path in glob.glob(f"{directory}/*/control.sock")):
            if path not in threads or not threads[path].is_alive():
                threads[path] = threading.Thread(target=follow, args=(os.path.dirname(path), guests), daemon=True)
                threads[path].start()
        time.sleep(0.05)


main()
