#!/usr/bin/env python3
"""frozen_snapshot.py SOCKET FILE SIGN: freezes the file system of the new FILE, and lets the machine at the control socket
write its snapshot there. Makes the file SIGN when it has asked for that. When SIGN is removed, thaws the file system and
prints the answer."""

import json
import os
import socket
import subprocess
import sys
import time


def main():
    path, file, sign = sys.argv[1:]
    fd = os.open(file, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as control:
        control.connect(path)
        lines = control.makefile("r", encoding="utf-8")
        lines.readline()  # hello
        subprocess.run(["fsfreeze", "-f", os.path.dirname(file)], check=True)
        try:
            request = {"id": 1, "method": "snapshot", "params": {"file": {"fd": 0}}, "fds": 1}
            socket.send_fds(control, [json.dumps(request).encode() + b"\n"], [fd])
            os.close(os.open(sign, os.O_CREAT | os.O_WRONLY))
            while os.path.exists(sign):
                time.sleep(0.05)
        finally:
            subprocess.run(["fsfreeze", "-u", os.path.dirname(file)], check=True)
        print(lines.readline(), end="", flush=True)


main()
