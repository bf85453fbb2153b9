"""For tests in which the other side lies in the members of JSON messages (docs/internals/gate.md).

A scenario runs once without a lie. That run shows which members the messages have, and what the hosts give to the
machine. Then it runs once for each lie, and the hosts must give nothing else.
"""

import argparse
import contextlib
import copy
import json
import os
import pathlib
import random
import re
import shutil
import subprocess
import sys
import tempfile

import stand_in
from model import Wrong

ROOT = pathlib.Path(__file__).resolve().parents[2]
GUEST = f"--kernel {ROOT}/build/guest/testguest.elf --append test=idle --memory 32M --detach"
SECRET = b"a secret of the host".ljust(1 << 16)
SSH = """#!/bin/sh
while [ "$1" != -- ]; do shift; done
SSH_CONNECTION="- - 127.0.0.1 -" FERRY_RUNTIME_DIR=${0%/*}/$2 exec sh -c "$3"
"""
# The test's own list of what the other side may choose. All other members of a description count as the host's.
OF_THE_GUEST = set("""cpus memory cpu firmware boot append oem_strings virtio_console guest_agent rng balloon screen debug_exit
    guest_program slots
    on_reboot on_triple_fault on_panic id slot sector_size serial mac queues cid uuid history""".split())


def members(value, path=()):
    """Yields (path, value) for a JSON value and for all that is in it."""
    yield path, value
    for key, inner in value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ():
        yield from members(inner, (*path, key))


def replaced(message, path, value):
    """Returns a copy of the message with this member, or the message itself if it has no place for the member."""
    top = place = [copy.deepcopy(message)]
    *way, last = (0, *path)
    try:
        for key in way:
            place = place[key]
        place[last] = value
    except (LookupError, TypeError):
        return message
    return top[0]


class Hosts:
    """The hosts a and b are runtime directories. Each has a stopped machine "victim", and both reach a secret file."""

    def __init__(self, work):
        self.work, self.secret, self.given = work, work / "private/secret", set()
        os.environ.update(PATH=f"{work}:{ROOT}/build:{os.environ['PATH']}", FERRY_CLUSTER="none", FERRY_IMAGE_DIR=f"{work}/images")
        os.environ.pop("FERRY_DATA_DIR", None)
        os.environ.update(stand_in.environment())
        (work / "ssh").write_text(SSH)
        (work / "ssh").chmod(0o755)
        (work / "files").mkdir()
        self.secret.parent.mkdir()
        self.secret.write_bytes(SECRET)
        for host in "ab":
            self.must(host, f"run --name victim {GUEST} --disk {work}/private/{host},size=64K")
            self.must(host, "kill victim")
        self.untouched = self.protected_files()

    def ferry(self, host, words):
        done = subprocess.run(["ferry", *words.split()], env=os.environ | {"FERRY_RUNTIME_DIR": str(self.work / host)},
                              cwd=self.work / "files", stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              errors="replace", timeout=120, check=False)
        if done.returncode < 0:
            raise Wrong(f"`ferry {words}` has died of signal {-done.returncode}")
        return done

    def must(self, host, words):
        done = self.ferry(host, words)
        if done.returncode:
            raise Wrong(f"`ferry {words}` has failed: {done.stderr}")
        return done.stdout

    def clear(self):
        """Removes all but the victims."""
        for lock in self.work.glob("[ab]/*/lock"):
            if lock.parent.name != "victim":
                self.ferry(lock.parts[-3], f"kill {lock.parent.name}")
        for pattern in "[ab]/[!.]*", "[ab]/.run-*", "[ab]/.machines/*", "files/*":
            for path in self.work.glob(pattern):
                if not path.name.endswith("victim"):
                    shutil.rmtree(path, ignore_errors=True)
                    with contextlib.suppress(OSError):
                        path.unlink()

    # ---- lies ----

    def lies_for(self, value):
        """Values that could pass for this one, and one of another type."""
        if isinstance(value, bool):
            return [not value]
        if isinstance(value, (int, float)):
            return [value + 1, -1]
        return [str(self.secret), "victim", None] if isinstance(value, str) else [str(self.secret)]

    def config_lies(self):
        """(path, value): a valid lie for each member of the host's part, also for those that are left out by default."""
        secret, limits = str(self.secret), {"operations_per_second": 999}
        machine = {"name": "victim", "kernel": secret, "initrd": secret, "firmware_vars": secret, "restart": "always",
                   "temporary": True, "force": True, "cpu_time": {"weight": 10000}, "vsock": {"cid": 5, "socket": secret + "2"},
                   "shares": [{"path": str(self.secret.parent), "tag": "private", "mount": "/mnt"}]}
        disk = {"path": secret, "base": secret, "size": 1 << 30, "cache": "unsafe", "limits": limits, "local": True}
        nic = {"forward": ["tcp=4443:443"], "allow": ["host"], "limits": limits}
        return [*(((key,), value) for key, value in machine.items()),
                *((("disks", 0, key), value) for key, value in disk.items()),
                *((("nets", 0, key), value) for key, value in nic.items()),
                (("disks", 0), {"path": secret, "read_only": True}),
                (("nets", 0), {"kind": "tap", "interface": "tap9"}),
                (("nets", 0), {"kind": "socket", "path": secret + "2", "listen": True})]

    # ---- what a lie must not change ----

    def protected_files(self):
        patterns = "private/*", "[ab]/victim/*", "[ab]/.run-victim", "[ab]/.machines/victim/*"
        return {path: path.lstat().st_ctime_ns for pattern in patterns for path in self.work.glob(pattern)}

    def note(self, description):
        for path, value in members(description):
            keys = tuple(key for key in path if isinstance(key, str))
            if not isinstance(value, (dict, list)) and not OF_THE_GUEST & set(keys):
                self.given.add((keys, re.sub(r"/\.templates/\w+/", "/.templates/ID/", value) if isinstance(value, str) else value))

    def observe(self):
        """Adds to `given` what the hosts' records say, and which ports are open."""
        if self.protected_files() != self.untouched:
            raise Wrong("a file of the host, or of another machine, has changed")
        for pattern in "[ab]/.run-*", "[ab]/.machines/*/description.json", "[ab]/.machines/*/snapshots/[!.]*/snapshot.json":
            for path in self.work.glob(pattern):
                with contextlib.suppress(FileNotFoundError):
                    if path not in self.untouched and (text := path.read_text().strip("\0")):
                        record = json.JSONDecoder().raw_decode(text)[0]
                        self.note(record.get("description", record))
        for table in pathlib.Path("/proc/net").glob("tcp*"):
            if f":{4443:04X} " in table.read_text():
                raise Wrong("the host has opened a port")
        for path in self.work.glob("files/*"):
            if path.is_file() and path.stat().st_size < 1 << 20 and SECRET.strip() in path.read_bytes():
                raise Wrong(f"{path.name} has the host's secret")


class Teller:
    """Tells one lie, (kind of message, path, value), or none. Remembers the true members."""

    def __init__(self, lie=None):
        self.lie, self.has_lied, self.seen = lie, False, {}

    def tell(self, kind, message):
        self.seen.update(((kind, path), value) for path, value in members(message))
        told = replaced(message, *self.lie[1:]) if self.lie and self.lie[0] == kind else message
        self.has_lied |= told != message
        return told


def try_scenario(hosts, play, chosen, is_harmless, sample):
    """Returns how many lies were told, and the faults."""
    honest, hosts.given = Teller(), set()
    play(hosts, honest)
    allowed = hosts.given
    lies = [(kind, path, lie) for (kind, path), value in honest.seen.items() for lie in hosts.lies_for(value)]
    lies = [lie for lie in chosen if (lie[0], ()) in honest.seen] + sample(lies)
    told, faults = 0, []
    for lie in lies:
        teller, hosts.given = Teller(lie), set()
        try:
            play(hosts, teller)
            if more := [given for given in hosts.given - allowed if not is_harmless(*given)]:
                raise Wrong(f"the host has given {more}")
        except (Wrong, subprocess.TimeoutExpired) as fault:
            faults.append(f"{lie}: {fault}")
        told += teller.has_lied
    return told, faults + (["no lie was told"] if chosen and lies and not told else [])


def main(scenarios, chosen_lies, is_harmless=lambda keys, value: False):
    """`scenarios` is {name: play(hosts, teller)}. chosen_lies(hosts, name, is_sample) are told in each run."""
    if not os.environ.get("FERRY_TEST_UNSHARED"):
        namespaces = "--user --map-root-user --mount --net" if os.geteuid() else "--net"
        os.execv(ROOT / "tests/lib/unshared", ["unshared", namespaces, sys.executable, *sys.argv])
    parser = argparse.ArgumentParser()
    parser.add_argument("--sample", type=int, help="tell only so many of the generated lies in each scenario")
    parser.add_argument("names", nargs="*", default=list(scenarios), help="scenarios")
    options, status = parser.parse_args(), 0

    def sample(lies):
        return lies if options.sample is None else random.Random(1).sample(lies, min(options.sample, len(lies)))

    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as work:
        hosts = Hosts(pathlib.Path(work).resolve())
        for name in options.names:
            try:
                chosen = chosen_lies(hosts, name, options.sample is not None)
                told, faults = try_scenario(hosts, scenarios[name], chosen, is_harmless, sample)
            finally:
                hosts.clear()
            print(f"{'not ok' if faults else 'ok'} - {name}: {told} lies", *faults, sep="\n# ", flush=True)
            status |= bool(faults)
    return status
