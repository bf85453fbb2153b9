#!/usr/bin/env -S python3 -S
"""during_snapshot.py CONTROL_SOCKET COMMAND...: runs a command while a snapshot waits for permission to pause the machine."""
import json
import socket
import subprocess
import sys
import tempfile

control, state, (gate, theirs) = socket.socket(socket.AF_UNIX), tempfile.TemporaryFile(), socket.socketpair()
control.connect(sys.argv[1])
request = {"id": 1, "method": "snapshot", "params": {"file": {"fd": 0}, "gate": {"fd": 1}}, "fds": 2}
socket.send_fds(control, [json.dumps(request).encode() + b"\n"], [state.fileno(), theirs.fileno()])
theirs.close()
assert gate.recv(1)
sys.exit(subprocess.call(sys.argv[2:]))
