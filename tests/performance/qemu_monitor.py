"""Runs QEMU on one of the two hosts in link.py, and controls it through QMP."""

import json
import os
import socket
import subprocess

from link import ADDRESSES, MIGRATION_LIMIT

URI = f"tcp:{ADDRESSES[1]}:49200"
TLS = {"tls-creds": "tls", "tls-hostname": "host"}


class Qemu:
    """A migration's source on host 0, or its destination on host 1. `command` comes from peers.qemu()."""

    def __init__(self, hosts, index, command, tls, capabilities=(), parameters=None):
        self.console, self.events = os.path.join(hosts.sides[index], "console"), []
        ours, theirs = socket.socketpair()
        command = [*command, "-chardev", f"socket,id=qmp,fd={theirs.fileno()}", "-mon", "qmp,mode=control"]
        if index:
            command += ["-incoming", "defer"]
        if tls:
            command += ["-object", f"tls-creds-x509,id=tls,dir={hosts.certificates},endpoint={'server' if index else 'client'}"]
        with ours, theirs, open(self.console, "wb") as console:
            self.pid = hosts.start(index, *command, stdout=console, stderr=subprocess.STDOUT, pass_fds=[theirs.fileno()]).pid
            ours.settimeout(MIGRATION_LIMIT)
            self.stream = ours.makefile("rw")
        self.read()  # the greeting
        self.call("qmp_capabilities")
        self.call("migrate-set-capabilities", {"capabilities": [{"capability": name, "state": True} for name in ["events", *capabilities]]})
        self.call("migrate-set-parameters", {"max-bandwidth": 1 << 40, **(TLS if tls else {}), **(parameters or {})})
        if index:
            self.call("migrate-incoming", {"uri": URI})

    def read(self):
        line = self.stream.readline()
        if not line:
            with open(self.console, encoding="utf-8", errors="replace") as console:
                raise RuntimeError(f"QEMU exited: {console.read()[-500:]}")
        return json.loads(line)

    def call(self, command, arguments=None):
        print(json.dumps({"execute": command, "arguments": arguments or {}}), file=self.stream, flush=True)
        while "event" in (message := self.read()):
            self.events.append(message)
        if "error" in message:
            raise RuntimeError(f"QEMU rejected {command}: {message['error']['desc']}")
        return message["return"]

    def time_of(self, name, status=None):
        """Waits for an event, and returns its timestamp in ms. Events that precede it are discarded."""
        while True:
            event = self.events.pop(0) if self.events else self.read()
            found = event.get("data", {}).get("status")
            if error := event.get("data", {}).get("error"):
                raise RuntimeError(f"QEMU's block job failed: {error}")
            if found == "failed":
                raise RuntimeError(f"QEMU's migration failed: {self.call('query-migrate').get('error-desc')}")
            if (event["event"], found) == (name, status):
                return event["timestamp"]["seconds"] * 1e3 + event["timestamp"]["microseconds"] / 1e3

    def migrate(self, destination, started=None, before_switchover=None):
        """Returns the total time and the downtime. As in ferry, both end when the guest resumes, whereas QEMU's own figures end
        when the last byte is sent. `started` is the timestamp of any preparation that counts toward the total."""
        self.call("migrate", {"uri": URI})
        started, stopped = started or self.time_of("MIGRATION", "setup"), self.time_of("STOP")
        if before_switchover:
            self.time_of("MIGRATION", "pre-switchover")
            before_switchover()
            self.call("migrate-continue", {"state": "pre-switchover"})
        self.time_of("MIGRATION", "completed")
        resumed = destination.time_of("RESUME")
        return {"total_ms": resumed - started, "downtime_ms": resumed - stopped}
