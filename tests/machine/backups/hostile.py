#!/usr/bin/env python3
# test: check kvm network
"""Repositories that are damaged, forged or locked, and servers that misbehave. Prints TAP."""

import contextlib
import http.server
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path.insert(0, str(ROOT / "tests/lib"))
# pylint: disable=wrong-import-position
import restic_repository as restic
import stand_in
from single_hosts import wait_until

FERRY = Path(os.environ.get("FERRY_BUILD", ROOT / "build"), "ferry")
UUID = "6f1c2a10-5d3e-4b6a-9c77-0123456789ab"
REPOSITORY, REST = Path("repository"), "rest:http://127.0.0.1:8000"
BACKUP, VERIFY = "backup web --to repository", "backup verify web --from repository"
results = []


def check(what, is_true, detail=""):
    print(f"ok - {what}" if is_true else f"not ok - {what}\n# {detail!r}", flush=True)
    results.append(is_true)


def start(command):
    return subprocess.Popen([FERRY, *command.split()], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def says(what, status, pattern, command):
    process = start(command)
    output = process.communicate(timeout=300)[0]
    check(what, process.returncode == status and re.search(pattern, output, re.S) and "\033" not in output, output)


def files(folder):
    return sorted(path for path in (REPOSITORY / folder).rglob("*") if path.is_file())


def largest_pack():
    return max(files("data"), key=lambda path: path.stat().st_size)


def reset():
    shutil.rmtree(REPOSITORY)
    shutil.copytree("intact", REPOSITORY)


def damage_each_file():
    damages = {"has a wrong bit": lambda path, data: path.write_bytes(data[:40] + bytes([data[40] ^ 1]) + data[41:]),
               "is cut off": lambda path, data: path.write_bytes(data[:20]),
               "is missing": lambda path, data: None,
               "is a FIFO": lambda path, data: os.mkfifo(path),
               "is a link": lambda path, data: path.symlink_to("/dev/zero")}
    for path in files("."):
        data = path.read_bytes()
        for what, damage in damages.items():
            path.unlink()
            damage(path, data)
            says(f"verify fails if a file in {path.parts[1]} {what}", 1, "corrupt|truncated|missing|cannot find a backup", VERIFY)
            path.unlink(missing_ok=True)
            path.write_bytes(data)
    says("and succeeds without damage", 0, "is intact", VERIFY)
    os.truncate(largest_pack(), 1 << 20)
    says("a restore fails, too", 1, "corrupt|truncated", "backup restore web --name copy")
    check("and leaves no machine", not Path("run/.machines/copy").exists())


def back_up_after_damage():
    pack = largest_pack()
    os.truncate(pack, 1 << 20)
    says("a backup doesn't build on a pack that is cut off", 0, "needs repair.*truncated", BACKUP)
    says("so it is intact", 0, "is intact", VERIFY)
    pack.unlink()
    says("also without the rest of that pack", 0, "is intact", VERIFY)
    reset()
    pack.write_bytes(bytes(pack.stat().st_size))
    says("nor on a pack that it has found damaged", 1, "move the file", BACKUP)
    says("which the next backup replaces", 0, "removed 1 corrupt file.*completed", BACKUP)
    says("so it is intact", 0, "is intact", VERIFY)


def back_up_after_losses():
    says("a second backup", 0, "0 B read", BACKUP)
    largest_pack().unlink()
    says("a backup doesn't build on a lost pack", 0, "needs repair.*previous backup are missing", BACKUP)
    says("so it is intact", 0, "is intact", VERIFY)
    for folder in "index", "snapshots":
        for path in files(folder):
            path.unlink()
        says(f"nor on a backup whose files in {folder} are gone", 0, "reading disk0 in full", BACKUP)
        says("so it is intact", 0, "is intact", VERIFY)
    good = files("snapshots")[0].name
    restic.save(REPOSITORY, "snapshots", b"x" * 99)
    says("an older backup doesn't pass for the newest", 1, "corrupt.*which backup to use", VERIFY)
    says("the list shows both the backup and the damage", 1, f"corrupt.*{good[:8]}", "backup ls")
    says("the backup can be chosen by its ID", 0, "is intact", f"{VERIFY} --at {good}")


def attack_the_helper():
    for path in files("keys"):
        key = json.loads(path.read_text())
        path.unlink()
        for member in "N", "p", "r":
            restic.save(REPOSITORY, "keys", restic.encode(key | {member: 1 << 30, "data": ""}))
    says("keys can't demand any effort", 1, "keys/ directory is missing or corrupt", VERIFY)
    reset()
    os.mkdir("outside")
    (REPOSITORY / "locks").rmdir()
    (REPOSITORY / "locks").symlink_to(Path("outside").resolve())
    says("no link leads out of the repository", 1, "write to locks/", BACKUP)
    restic.create("old", "password", version=1)
    says("an old format is refused by its version", 1, "version 1.*restic migrate", "backup web --to old")


def forge_configs():
    def forge(name, description, sizes=None, more=None, **record):
        record = {"version": 1, "description": {"kernel": "/evil", "disks": [{"id": "disk0"}]} | description} | record
        return restic.forge(REPOSITORY, name, UUID if "/" in name else str(uuid.uuid4()), {"machine.json": restic.encode(record), "kernel": b"k", "disk0.raw": b"d" * 512} | (more or {}),
                            sizes=sizes)

    forge("greedy", {"name": "evil", "firmware_vars": "/evil", "restart": "always", "temporary": True, "force": True,
                     "disks": [{"id": "disk0", "path": "/evil", "base": "/evil", "format": "qcow2", "backing": ["/evil"]}],
                     "nets": [{"kind": "tap", "interface": "evil"}, {"kind": "user", "forward": ["tcp=6666:22"]}],
                     "shares": [{"path": "/evil", "tag": "evil"}], "vsock": {"cid": 5, "socket": "/evil"}},
          more={"description.json": b"evil", "ssh_config": b"evil"}, omitted=[{"what": "\033[2J", "reason": "\033[2J"}])
    says("a description that claims the host's resources is restored", 0, "restored.*ferry start greedy", "backup restore greedy")
    saved = "".join(path.read_text() for path in Path("run/.machines/greedy").iterdir())
    check("without any of them", not re.search(r'evil|=6666|qcow2|always|"(temporary|force)": true', saved), saved)
    login = {"user": "a\nProxyCommand evil", "ssh_key": "", "ssh_key.pub": "", "ssh_host_key.pub": ""}
    for name, pattern, description, options in [
            ("cpus", "invalid configuration in the backup", {"cpus": 9999}, {}), ("disk", "doesn't contain disk3", {"disks": [{"id": "disk3"}]}, {}),
            ("version", "version 9", {}, {"version": 9}), ("login", "SSH keys", {}, {"login": login}),
            ("path", "file layout", {}, {"more": {"../evil": b"e"}}), ("size", "file layout", {}, {"sizes": {"disk0.raw": 1 << 40}}),
            ("block", "corrupt", {}, {"sizes": {"disk0.raw": 511}})]:
        forge(name, description, **options)
        says(f"a forged {name} is refused", 1, pattern, f"backup restore {name}")
    forge("../evil\033", {})
    says("so is a forged name", 1, "invalid", f"backup restore {UUID}")
    check("and none has left a machine", sorted(path.name for path in Path("run/.machines").glob("[!.]*")) == ["greedy", "web"])


def meet_wrong_clock():
    restic.forge(REPOSITORY, "web", json.load(start("inspect web").stdout)["uuid"], {"kernel": b"k"}, time="2100-01-01T00:00:00Z")
    says("a date in the future stops the removal of old backups", 1, "completed.*failed to remove old backups.*future", f"{BACKUP} --keep 7d")
    says("a schedule is added", 0, "schedule for .* set", "backup schedule web --every 366d --no-timer --to repository")
    says("for which that backup counts", 0, "^$", "backup schedule run")


def meet_locks():
    lock = {"time": time.strftime("%FT%TZ", time.gmtime()), "exclusive": True, "hostname": "elsewhere", "pid": 1}
    held = restic.save_json(REPOSITORY, "locks", lock)
    process = start(BACKUP)
    check("a backup waits for an exclusive lock", "waiting" in process.stdout.readline() and len(files("snapshots")) == 1)
    files("snapshots")[0].unlink()
    held.unlink()
    check("and then notices that the last backup is gone", "no previous backup" in process.communicate()[0] and not process.returncode)
    boot = Path("/proc/sys/kernel/random/boot_id").read_text()[:13]
    here, dead = f"ferry-{boot}-{os.stat('/proc/self/ns/pid').st_ino:x}-host", (1 << 22) + 1
    restic.save_json(REPOSITORY, "locks", lock | {"hostname": here, "pid": dead})
    says("the lock of a dead process is removed", 0, "completed", BACKUP)
    # That of a live process, and that of a host with the same name and a wrong clock.
    for owner in {"hostname": here, "pid": os.getpid()}, {"hostname": socket.gethostname(), "pid": dead, "time": "2020-01-01T00:00:00Z"}:
        restic.save_json(REPOSITORY, "locks", lock | {"exclusive": False} | owner)
    says("nothing is pruned beside another backup", 1, "completed.*failed to remove old backups.*locked", f"{BACKUP} --keep 1")
    check("and its lock stays", len(files("locks")) == 2)
    for notes in Path("run").glob(".locks-*"):
        notes.write_text(re.sub(r":\d+", ":1", notes.read_text()))
    says("until this host has seen it for 30 minutes", 0, "completed", f"{BACKUP} --keep 1")


class Server(http.server.BaseHTTPRequestHandler):
    """Version 1 of the REST protocol. A hook gets the answer to the next request that matches, and returns another one."""
    hooks = {}
    absences = []  # the statuses of the next answers

    def carry_out(self):
        folder, slash, name = self.path[1:].partition("/")
        path = REPOSITORY / folder / (name[:2] if folder == "data" else "") / name
        if self.command == "POST":
            status = 403 if path.exists() else 200
            restic.save(REPOSITORY, folder, self.rfile.read(int(self.headers["Content-Length"])))
            return status, b""
        if slash and not name:
            return 200, restic.encode([file.name for file in files(folder)])
        if not path.exists():
            return 404, b""
        if self.command == "DELETE":
            path.unlink()
            return 200, b""
        first, last = map(int, re.findall(r"\d+", self.headers.get("Range", "0-99999999")))
        return 200, path.read_bytes()[first:last + 1]

    def do_GET(self):
        hook = self.hooks.pop(f"{self.command} {self.path.split('/')[1]}", lambda *answer: answer)
        status, body = hook(*self.carry_out())
        with contextlib.suppress(IndexError):
            status, body = self.absences.pop(), b""
        with contextlib.suppress(OSError):
            self.wfile.write(b"HTTP/1.0 %d X\r\nLocation: file:///etc/passwd\r\n\r\n" % status + (body or b""))
            while body is None:
                self.wfile.write(bytes(65536))

    do_POST = do_DELETE = do_GET


def meet_servers():
    threading.Thread(target=http.server.ThreadingHTTPServer(("127.0.0.1", 8000), Server).serve_forever, daemon=True).start()
    for what, request, answer, pattern in [("an endless file", "GET config", (200, None), "wrong size"),
                                           ("a redirection", "GET config", (302, b""), "status 302"),
                                           ("a broken list", "GET index", (200, b'[{"name":'), "list index/")]:
        Server.hooks[request] = lambda *_, answer=answer: answer
        says(f"{what} is refused", 1, pattern, f"backup web --to {REST}")
    Server.hooks["POST index"] = lambda *answer: files("locks")[0].unlink() or answer
    says("a backup whose lock was removed fails", 1, "lock was removed", f"backup web --to {REST}")
    Server.hooks["POST data"] = lambda *_: (507, b"")
    says("so does one whose pack is refused", 1, "full", f"backup web --to {REST}")
    hung = threading.Event()
    Server.hooks["POST data"] = lambda *_: hung.set() or threading.Event().wait()
    process = start(f"backup web --to {REST}")
    wait_until(hung.is_set, "the pack")
    check("a running backup has a lock", len(files("locks")) == 1)
    writer = int(subprocess.check_output(["pgrep", "-nf", f"^ferry-repo-rest --helper-of {process.pid}$"]))
    check("and a low priority", os.getpriority(os.PRIO_PROCESS, writer) >= 10)
    process.kill()
    process.wait()
    wait_until(lambda: not files("locks"), "the helper of a killed command to remove its lock")
    check("none of these counts as a backup", len(files("snapshots")) == 1)
    Server.hooks["POST data"] = lambda *_: (502, b"")
    says("a lost answer is overcome", 0, "completed", f"backup web --to {REST}")
    says("and that backup is intact", 0, "is intact", f"backup verify web --from {REST}")
    # rclone answers 404 while its storage is away.
    Server.hooks["GET locks"] = lambda *answer: Server.absences.extend([503, 503, 503, 503, 503, 404]) or answer
    says("a server that is away for a while ends no backup", 0, "completed", f"backup web --to {REST}")


if not os.environ.get("FERRY_TEST_UNSHARED"):
    namespaces = ("--user --map-root-user " if os.getuid() else "") + "--net --mount"
    os.execv(ROOT / "tests/lib/unshared", ["unshared", namespaces, sys.executable, *sys.argv])
with tempfile.TemporaryDirectory(prefix="ferry-hostile.") as work:
    os.chdir(work)
    os.environ.pop("FERRY_DATA_DIR", None)
    os.environ.update(FERRY_RUNTIME_DIR=f"{work}/run", FERRY_CLUSTER="none", RESTIC_PASSWORD="password")
    os.environ.update(stand_in.environment())
    Path("disk").write_bytes(os.urandom(3 << 19))
    try:
        says("a machine runs", 0, "web", f"run {ROOT}/build/guest/testguest.elf --name web -d --append test=idle --memory 32M --disk disk")
        os.environ.pop("LD_PRELOAD", None)
        restic.create(REPOSITORY, "password")
        says("it is backed up", 0, "completed", BACKUP)
        shutil.copytree(REPOSITORY, "intact")
        for step in (damage_each_file, back_up_after_damage, back_up_after_losses, attack_the_helper, forge_configs, meet_locks,
                     meet_wrong_clock, meet_servers):
            step()
            reset()
    finally:
        start("kill web").wait()
sys.exit(not all(results))
