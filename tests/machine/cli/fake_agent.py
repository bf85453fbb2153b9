#!/usr/bin/env python3
"""fake_agent.py SOCKET LOG: a QEMU guest agent for tests. It is connected to the test guest's console (test=agent),
which passes on what comes through the agent's port. Writes the name of each command that it gets to LOG.

guest-exec runs commands on this host, except names that begin with @: these are hostile answers.
"""

import base64
import json
import socket
import subprocess
import sys
import time

ADDRESSES = ["127.0.0.1", "10.9.8.7", "fe80::1", "2001:db8::7", "\x1b[2Jevil", 7]
HOSTILE = {
    "@silent": b"",
    "@text": b"no JSON at all\n",
    "@deep": b'{"return": ' + b"[" * 100000 + b"\n",
    "@number": b"7\n",
    "@wrong": b'{"return": {"pid": "\\u001b[31mred"}}\n',
    "@escape": b'{"error": {"class": "GenericError", "desc": "\\u001b]0;evil\\u0007 \\u009b31m"}}\n',
    "@other": b'\xff{"return": 1}\n' * 3,
}


class Agent:
    def __init__(self, path, log):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(path)
        self.log = open(log, "a", buffering=1, encoding="utf-8")
        print("connected", file=self.log)
        self.exited = {}  # by process ID
        self.frozen = False

    def send(self, value, prefix=b""):
        self.socket.sendall(prefix + json.dumps(value).encode() + b"\n")

    def execute(self, arguments):
        path = arguments["path"]
        if path == "@endless":
            while True:  # until the client has left, and the machine drops it
                self.socket.sendall(b"x" * 4096)
        if path in HOSTILE:
            self.socket.sendall(HOSTILE[path])
            return
        data = base64.b64decode(arguments.get("input-data", ""))
        try:
            done = subprocess.run([path, *arguments["arg"]], input=data, capture_output=True, check=False)
        except OSError as problem:
            self.send({"error": {"class": "GenericError", "desc": f"Failed to execute ({problem.strerror})"}})
            return
        pid = len(self.exited) + 1
        status = {"exited": True, "out-data": base64.b64encode(done.stdout).decode(),
                  "err-data": base64.b64encode(done.stderr).decode()}
        status["signal" if done.returncode < 0 else "exitcode"] = abs(done.returncode)
        self.exited[pid] = [{"exited": False}, status]
        self.send({"return": {"pid": pid}})

    def answer(self, command, arguments):
        if command == "guest-sync-delimited":
            self.send({"return": arguments["id"]}, b"\xff")
        elif command == "guest-exec":
            self.execute(arguments)
        elif command == "guest-exec-status":
            left = self.exited.get(arguments["pid"], [{}])
            self.send({"return": left.pop(0) if len(left) > 1 else left[0]})
        elif command == "guest-network-get-interfaces":
            self.send({"return": [{"name": "eth0", "ip-addresses": [{"ip-address": a} for a in ADDRESSES]}]})
        elif command in ("guest-fsfreeze-freeze", "guest-fsfreeze-thaw"):
            self.frozen = command.endswith("freeze")
            self.send({"return": 1})
        elif command == "guest-fsfreeze-status":
            self.send({"return": "frozen" if self.frozen else "thawed"})
        else:
            self.send({"return": {}})

    def serve(self):
        rest = b""
        while chunk := self.socket.recv(65536):
            rest += chunk
            *lines, rest = rest.split(b"\n")
            for line in lines:
                line = line.rpartition(b"\xff")[2].strip()
                if not line.startswith(b"{"):
                    continue
                request = json.loads(line)
                arguments = request.get("arguments", {})
                if request["execute"] != "guest-sync-delimited":
                    late = arguments.get("time", 0) and abs(arguments["time"] / 1e9 - time.time()) > 60
                    print(request["execute"], "wrong time" if late else "", file=self.log)
                self.answer(request["execute"], arguments)


Agent(sys.argv[1], sys.argv[2]).serve()
