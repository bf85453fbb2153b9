#!/usr/bin/env python3
"""A host in the hands of an attacker: answers each request of `ferry` with text that harms whoever trusts it.

    false_host.py ADDRESS PORT DIRECTORY

DIRECTORY has the host's certificate and key, host.pem and host.key. Prints "ready" once it listens."""

import json
import socket
import ssl
import sys

address, port, directory = sys.argv[1:]
HOSTILE = "$(touch ran-here)\x1b]0;title\x07\x1b[2J\nsecond line\u009b2J"
MACHINE = {"name": HOSTILE, "uuid": HOSTILE, "host": "h1", "state": HOSTILE, "desired": "running", "reason": HOSTILE,
           "tenant": "", "address": f"{address}:{port}", "description": {HOSTILE: HOSTILE}}
ROW = f"  name running running h1 1 1 {HOSTILE}\n".replace("\nsecond", "\n  \x1b[2J \x07 \u009b2J \x1b 1 1 second")
RESULTS = {"vm.list": {"machines": [MACHINE], "rows": ROW, "tenant": "", "more": False}}

context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(f"{directory}/host.pem", f"{directory}/host.key")
context.set_alpn_protocols(["ferry-control/1"])
server = socket.create_server((address, int(port)))
print("ready", flush=True)
while True:
    connection, _ = server.accept()
    try:
        lines = context.wrap_socket(connection, server_side=True).makefile("rw")
        lines.write(json.dumps({"hello": {"protocol": "2.0", "ferry": "1", "features": ["cluster"]}}) + "\n")
        lines.flush()
        for line in lines:
            request = json.loads(line)
            lines.write(json.dumps({"id": request["id"], "result": RESULTS.get(request["method"], MACHINE)}) + "\n")
            lines.flush()
    except (OSError, ValueError):
        pass
