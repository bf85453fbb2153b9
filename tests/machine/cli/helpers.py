#!/usr/bin/env python3
# test: check kvm network
"""Starts every kind of helper by real commands, and searches it for what isn't its own.

Each command has a secret in its environment, and a secret file open. ferryd and migrations have the host's key. The
programs of build/defects stop each helper before its task, so the search also catches those that live for a moment.
"""

import collections
import contextlib
import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path.insert(0, str(ROOT / "tests/lib"))

import stand_in  # pylint: disable=wrong-import-position

GUEST = ROOT / "build/guest/testguest.elf"
WAIT_SECONDS = 120

# What each kind may have: how many sockets, which file (the end of its path), which variables, and whether it keeps
# capabilities. With `own_user`, root's helper has a user ID for itself.
Kind = collections.namedtuple("Kind", "sockets files variables capable own_user", defaults=(1, (), (), False, False))
PLACES = ("FERRY_DATA_DIR", "HOME")
KINDS = {
    "ferry-archive": Kind(2, files=(".ova",), own_user=True),
    "ferry-base-hash": Kind(files=("/base", "/disk")),
    "ferry-commands": Kind(),
    "ferry-connect": Kind(),
    "ferry-copy": Kind(files=("/results",), capable=True),
    "ferry-digest": Kind(files=("/base", "/members/1")),
    "ferry-download": Kind(files=("/source",), variables=("http_proxy",), own_user=True),
    "ferry-firewall": Kind(files=("/.watcher",), variables=("PATH", "FERRY_LOGOUT_CHECK"), capable=True),
    "ferry-front": Kind(2, own_user=True),
    "ferry-key": Kind(files=(".pem", ".key")),
    "ferry-lease": Kind(2, capable=True),
    "ferry-nbd": Kind(capable=True),
    "ferry-net": Kind(2, capable=True),
    "ferry-net-guard": Kind(2, capable=True),
    "ferry-ovf": Kind(own_user=True),
    "ferry-ports": Kind(4, files=("/.relays", "[eventpoll]")),
    "ferry-qcow2": Kind(files=(".qcow2", "descriptors.so (deleted)"), own_user=True),
    "ferry-rbd": Kind(variables=("HOME", "CEPH_CONF"), capable=True),
    "ferry-relay": Kind(2, own_user=True),
    "ferry-repo": Kind(files=("/memfd:blocks (deleted)", "/machine", "/repository"), capable=True),
    "ferry-repo-rest": Kind(files=("/memfd:blocks (deleted)",), own_user=True),
    "ferry-sanlock": Kind(2, variables=("SANLOCK_RUN_DIR",), capable=True),
    "ferry-share": Kind(files=("/folder",), capable=True),
    "ferry-slirp": Kind(2, own_user=True),
    "ferry-snap-recv": Kind(variables=PLACES, capable=True),
    "ferry-snap-send": Kind(variables=PLACES, capable=True),
    "ferry-testguard": Kind(files=(".epoch",), variables=("PATH", "FERRY_DEBUG_LOCK_HELPER"), capable=True),
    "ferry-tunnel": Kind(3),
    "ferry-user-net": Kind(capable=True),
    "ferry-vnc": Kind(3, own_user=True),
    "ferry-vnc-guard": Kind(3, capable=True),
    "ferry-vnc-login": Kind(3, own_user=True),
    "ferry-vsock": Kind(capable=True),
}
SECRETS = {"its parent's environment": secrets.token_hex(16).encode()}
HAS_USER_IDS = "4294967295" in Path("/proc/self/uid_map").read_text()
faults = {}  # of each kind that was seen
results = []


def report(what, problems):
    print(f"{'not ok' if problems else 'ok'} - {what}", *sorted(problems), sep="\n# ", flush=True)
    results.append(not problems)


# ---- searching a process ----

def status_of(process):
    return dict(re.findall(r"^(\w+):\t(\S+)", (process / "status").read_text(), re.M))


def secrets_in(process):
    found = set()
    with open(process / "mem", "rb", 0) as memory:
        for begin, end in re.findall(r"^(\w+)-(\w+) rw", (process / "maps").read_text(), re.M):
            with contextlib.suppress(OSError):
                data = os.pread(memory.fileno(), int(end, 16) - int(begin, 16), int(begin, 16))
                found |= {name for name, secret in SECRETS.items() if secret in data or secret[::-1] in data}
    return found


def search(process, kind):
    """Yields what is wrong with a process, if it is of this kind."""
    status = status_of(process)
    yield from (f"memory: {name}" for name in secrets_in(process))
    targets = [os.readlink(fd) for fd in (process / "fd").iterdir()]
    sockets = [target for target in targets if target.startswith("socket:")]
    if len(sockets) > kind.sockets:
        yield f"sockets: {len(sockets)}"
    yield from (f"descriptor: {target}" for target in targets if target not in sockets
                and not target.endswith(("/dev/null", *kind.files)) and "/ferry-users/" not in target)
    names = set(re.findall(r"(?:^|\0)(\w+)=", (process / "environ").read_text()))
    yield from (f"variable: {name}" for name in names - {"FERRY_RUNTIME_DIR", "FERRY_STOP_HELPERS", *kind.variables})
    # One filter more than its parent has, which may be a helper, too.
    parent = Path("/proc", status["PPid"])
    above = parent if b"--helper-of" in (parent / "cmdline").read_bytes() else Path("/proc/self")
    if int(status["Seccomp_filters"]) <= int(status_of(above)["Seccomp_filters"]):
        yield "filter: none"
    if re.search(r"^Max data size +unlimited", (process / "limits").read_text(), re.M):
        yield "memory: no limit"
    if int(status["CapPrm"], 16) and not kind.capable:
        yield f"capabilities: {status['CapPrm']}"
    if kind.own_user and HAS_USER_IDS and status["Uid"] == "0":
        yield "user: root"


def our_processes():
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError), open(f"/proc/{pid}/environ", "rb", 0) as environment:
            if f"FERRY_RUNTIME_DIR={work}/".encode() in environment.read():
                found.append(Path("/proc", pid))
    return found


def wait_until(condition, what):
    """Searches and continues the helpers that stop meanwhile."""
    end = time.monotonic() + WAIT_SECONDS
    while not condition():
        if time.monotonic() > end:
            sys.exit(f"not ok - timeout while waiting for {what}\n{Path('log').read_text()}")
        time.sleep(0.03)
        for process in our_processes():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                status = status_of(process)
                if status["State"] == "T":
                    found = set(search(process, KINDS.get(status["Name"], Kind())))
                    faults.setdefault(status["Name"], set()).update(found)
                    os.kill(int(process.name), signal.SIGCONT)


def await_kinds(*names):
    wait_until(lambda: all(f"ferry-{name}" in faults for name in names), names)


# ---- commands ----

def start(command, host="a", **variables):
    environment = {"PATH": f"{work}/bin:{os.environ['PATH']}", "HOME": work, "FERRY_STOP_HELPERS": "1",
                   "FERRY_RUNTIME_DIR": f"{work}/{host}", "FERRY_DATA_DIR": f"{work}/{host}.data",
                   "PASSWORD": SECRETS["its parent's environment"].decode(), **variables}
    environment.update(stand_in.environment())
    with open("log", "a") as log, open("secret", "w") as secret:
        return subprocess.Popen(command.split(), env=environment, stdin=secret, stdout=log, stderr=log,
                                pass_fds=[secret.fileno()])


def run(command, **options):
    process = start(command, **options)
    wait_until(lambda: process.poll() is not None, command)
    if process.returncode:
        sys.exit(f"not ok - {command}\n{Path('log').read_text()}")


def await_text(text):
    wait_until(lambda: text in Path("log").read_text(), text)


def machine(name, options):
    return f"ferry run --name {name} --detach --kernel {GUEST} --append test=idle --memory 32M {options}"


def make_disk(path):
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_bytes((bytes(510) + b"\x55\xaa").ljust(1 << 20, b"\0"))
    return f"{work}/{path}"


def replace_program(name):
    """As an upgrade does, but the new program can do nothing."""
    os.unlink(f"bin/{name}")
    shutil.copy("/bin/false", f"bin/{name}")


TLS = "--tls-cert cluster/tls/host.pem --tls-key cluster/tls/host.key --tls-ca cluster/tls/ca.pem"


def download_in_cluster():
    os.mkdir("c", 0o700)
    daemon = start(f"ferryd --data {work}/cluster --name one --listen-peer 10.9.0.1:7000 --listen-client 10.9.0.1:7001 "
                   "--listen-web 10.9.0.1:8443 --host-memory 1G", host="c", http_proxy="http://localhost:3128")
    wait_until(Path("c/.ferryd.sock").exists, "ferryd")
    run("ferry cluster init --lease 120s --deadline 110s --stop 1s --renew 2s", host="c")
    wait_until(lambda: run("ferry cluster hosts", host="c") or " alive " in Path("log").read_text(), "the host")
    text = subprocess.check_output(["openssl", "pkey", "-in", "cluster/tls/host.key", "-text", "-noout"], text=True)
    SECRETS["the host's key"] = bytes.fromhex(re.search(r"priv:(.*)pub:", text, re.S)[1].replace(":", ""))[-24:]
    SECRETS["the file of the host's key"] = Path("cluster/tls/host.key").read_bytes().splitlines()[2]
    report("the search finds the secrets in ferryd",
           {"the host's key", "its parent's environment"} - secrets_in(Path(f"/proc/{daemon.pid}")))
    replace_program("ferryd")
    with socket.create_server(("127.0.0.1", 3128)) as proxy:
        run(f"ferry cluster api image.import name=far url=http://far.example/disk checksum=sha256:{1:064}", host="c")
        await_kinds("download")
        proxy.settimeout(WAIT_SECONDS)
        request = proxy.accept()[0].recv(999)
    report("after an upgrade, the running ferryd downloads through its proxy",
           [] if request.startswith(b"GET http://far.example/disk") else [request])


def import_archive():
    make_disk("base")
    Path("a.ovf").write_text('<Envelope><File id="f" href="base"/><Item><ResourceType>17</ResourceType>'
                             "<HostResource>/file/f</HostResource></Item></Envelope>")
    run("tar -cf a.ova a.ovf base")
    run("ferry image import a.ova --name archive")


def copy_files():
    start("ferry run missing --out results/ true")
    await_kinds("copy")


def list_backups():
    os.mkdir("repository")
    for location in "repository", "rest:http://127.0.0.1:1":
        start(f"ferry backup ls --from {location}")
    await_kinds("repo", "repo-rest")


def migrate():
    Path("port.json").write_text('{"guest_program": true}')
    run(machine("mover", f"--config port.json --disk {work}/overlay,base={work}/base"))
    start(f"ferry receive --listen tls://127.0.0.1:7200 --allow-dir {work} {TLS}", host="b")
    await_text("listening at tls://127.0.0.1:7200")
    run(f"ferry migrate mover tls://127.0.0.1:7200 --downtime 10s {TLS}")
    await_kinds("snap-send", "snap-recv")
    Path("bin/ssh").write_text("""#!/bin/sh\necho '{"to": "tls://127.0.0.1:1", "version": 1}'\n""")
    os.chmod("bin/ssh", 0o755)
    start("ferry migrate mover far --dry-run", host="b")
    await_kinds("tunnel")


def use_shared_disks():
    def managed(number, disk):
        return machine(f"m{number}", f"--disk {disk} --lease uuid=6f1c2a10-5d3e-4b6a-9c77-0123456789a{number},epoch=5,"
                                     f"deadline={time.clock_gettime_ns(time.CLOCK_BOOTTIME) + 10**12},new-disks")

    run(managed(1, make_disk("guarded/one")), FERRY_DEBUG_LOCK_HELPER=work)
    # The other machines have no storage, and only get as far as their helpers.
    start(machine("ceph", "--disk rbd:pool/one"), CEPH_CONF="none")
    with socket.create_server("nbd.sock", family=socket.AF_UNIX):
        start(machine("remote", f"--disk nbd+unix:///?socket={work}/nbd.sock"))
        await_kinds("rbd", "nbd")
    make_disk("leased/ferry-lockspace")
    with socket.create_server("sanlock.sock", family=socket.AF_UNIX) as sanlock:
        start(managed(3, make_disk("leased/one")), SANLOCK_RUN_DIR=work)
        sanlock.settimeout(WAIT_SECONDS)
        with sanlock.accept()[0] as client:
            client.send(bytes(32))  # the answer for success
            await_kinds("lease", "sanlock")


def use_named_network():
    run("ferry net create lan --no-dhcp --subnet 10.8.0.0/24")
    run(machine("web", "--net lan,ip=10.8.0.5 -p 127.0.0.1:8080:80"))
    await_kinds("firewall", "ports")


def use_devices():
    run("qemu-img create -f qcow2 disk.qcow2 1M")
    run(machine("served", "--disk disk.qcow2"))
    os.mkdir("folder")
    run(machine("pc", f"--screen --net user --net socket={work}/net,listen --vsock cid=7,socket={work}/vsock --share {work}/folder"))
    command = start("ferry screen pc --listen 5900")
    await_text("Password: ")
    found = {fault.split(":")[0] for fault in search(Path(f"/proc/{command.pid}"), Kind())}
    report("a copy of a command would fail each check",
           {"memory", "sockets", "descriptor", "variable", "filter", "capabilities"} - found)
    replace_program("ferry")
    with socket.create_connection(("127.0.0.1", 5900)):
        await_kinds("vnc-login", "vsock", "net", "relay", "slirp")


def main():
    os.mkdir("bin")
    for program in "ferry", "ferry-machine", "ferryd", "ferry-heartbeat":
        shutil.copy(ROOT / "build/defects" / program, "bin")
    run("ip address add 10.9.0.1/24 dev lo")
    for step in download_in_cluster, import_archive, copy_files, list_backups, migrate, use_shared_disks, use_named_network, use_devices:
        step()
    folders = [folder for folder in ROOT.iterdir() if folder.name not in ("build", "tests")] + [ROOT / "tests/lib/defects"]
    defined = {name for folder in folders for path in folder.glob("**/*.c")
               for name in re.findall(r'^HELPER_KIND\([^;]*?\.name = "([^"]+)"', path.read_text(), re.M)}
    report("this test knows all kinds of helpers", defined ^ set(KINDS))
    for name in KINDS:
        report(f"{name} has a filter, and only what is its own", faults.get(name, ["it was not started"]))


if not os.environ.get("FERRY_TEST_UNSHARED"):
    namespaces = ("--user --map-root-user " if os.getuid() else "") + "--net --mount"
    os.execv(ROOT / "tests/lib/unshared", ["unshared", namespaces, sys.executable, *sys.argv])
with tempfile.TemporaryDirectory(prefix="ferry-helpers.") as work:
    os.chdir(work)
    try:
        main()
    finally:
        while left := our_processes():
            for one in left:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(one.name), signal.SIGKILL)
            time.sleep(0.03)
sys.exit(not all(results))
