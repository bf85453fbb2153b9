#!/usr/bin/env python3
# test: check kvm network -- --sample 2
# test[all]: soak kvm network cpu limit=3600
"""A migration's source lies in each member of the machine's description, and of the offer of a snapshot.

The target may refuse the machine, but gives it no other file, port, limit or policy, also at its next start, and keeps its
own snapshots. lies.sh has the lies in the other messages.
"""

import json
import pathlib
import re
import socket
import sys
import threading

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "lib"))
# pylint: disable=wrong-import-position
import liar
import lies
from model import Wrong

DESCRIBE = 4


class MemberLiar(liar.Liar):
    def __init__(self, teller):
        super().__init__(None, None)
        self.teller = teller

    def frames_for(self, kind, data):
        if kind == DESCRIBE:
            description = json.loads(data)
            others = description["cpuid"][1:]  # one entry stands for all
            told = self.teller.tell("description", description | {"cpuid": description["cpuid"][:1]})
            if isinstance(told, dict) and isinstance(told["cpuid"], list):
                told = told | {"cpuid": told["cpuid"] + others}
            data = json.dumps(told).encode()
        elif (kind, *data[:1]) == liar.OFFER:
            data = data[:1] + json.dumps(self.teller.tell("snapshot", json.loads(data[1:]))).encode()
        return super().frames_for(kind, data)


def migrate(hosts, teller):
    """From a to b, through the liar. Then the machine starts again there, and is restored."""
    heard = hosts.must("b", "receive --listen tcp://127.0.0.1:0 --token secret --detach")
    between = MemberLiar(teller)
    threading.Thread(target=between.serve, args=[int(re.search(r":(\d+)", heard)[1])], daemon=True).start()
    done = hosts.ferry("a", f"migrate web tcp://127.0.0.1:{between.port} --token secret --downtime 10s --disks copy")
    between.listener.shutdown(socket.SHUT_RDWR)
    if done.returncode and not teller.lie:
        raise Wrong(f"the honest migration has failed: {done.stderr}")
    hosts.observe()
    for command in () if done.returncode else ("kill web", "restore web one --yes", "start web"):
        (hosts.ferry if teller.lie else hosts.must)("b", command)
        hosts.observe()


def create(hosts, host, options=""):
    hosts.clear()
    hosts.must(host, f"run --name web {lies.GUEST} --disk disk,size=64K --net user {options}")
    hosts.must(host, "snapshot web one --disks-only")


def newcomer(hosts, teller):
    create(hosts, "a")
    migrate(hosts, teller)


def returning(hosts, teller):
    """The target has its own record of the machine, and the only copy of a snapshot."""
    create(hosts, "b", "--cpu-weight 50")
    hosts.must("b", "migrate web a --downtime 10s --disks copy --no-snapshots")
    migrate(hosts, teller)
    hosts.ferry("b", "kill web")
    hosts.must("b", "snapshot verify web one")
    if json.loads(hosts.must("b", "inspect web"))["cpu_time"]["weight"] != 50:
        raise Wrong("the machine has lost the target's limit")


def chosen_lies(hosts, name, is_sample):
    described = [("description", ("machine", *path), value) for path, value in hosts.config_lies()]
    offered = [("snapshot", ("settings", *path), value) for path, value in hosts.config_lies()]
    if is_sample and name == "returning":
        return [lie for lie in described if lie[1][-1] in ("temporary", "cpu_time")]
    return described if is_sample else described + offered


def is_harmless(keys, value):
    """A source may bring other disks than it has. They get new files in the machine's directory, or are only a label."""
    return keys == ("disks", "read_only") or keys in (("disks", "path"), ("firmware_vars",)) and re.fullmatch(
        r".*/b/\.machines/web/disk[-.\dro]*|/dev/null/detached-[-\w]+", value)


sys.exit(lies.main({"newcomer": newcomer, "returning": returning}, chosen_lies, is_harmless))
