"""Hosts without a cluster, for tests in Python. Each is a mount namespace, so all hosts have the same paths, and other files."""

import fcntl
import functools
import os
import pathlib
import shlex
import shutil
import signal
import struct
import subprocess
import time

import stand_in
from model import Wrong

ROOT = pathlib.Path(__file__).resolve().parents[2]
WAIT_SECONDS = 120
FS_IOC_SHUTDOWN, WITHOUT_JOURNAL = 0x8004587D, 2

# In the place of ssh.
SSH = """#!/bin/sh
while [ "$1" != -- ]; do shift; done
. "${0%/*}/$2.login"
SSH_CONNECTION="- - 127.0.0.1 -" exec nsenter -m -t "$HOST_PID" sh -c "$3"
"""


def wait_until(condition, what):
    end, pause = time.monotonic() + WAIT_SECONDS, 0.002
    while not condition():
        if time.monotonic() > end:
            raise Wrong(f"timeout while waiting for {what}")
        time.sleep(pause)
        pause = min(1.5 * pause, 0.2)


@functools.lru_cache(maxsize=256)
def path_in(pid, path):
    return pathlib.Path(f"/proc/{pid}/root{path}")


def cut_power(mount_point):
    """Makes an ext4 or XFS file system lose whatever isn't durable yet."""
    directory = os.open(mount_point, os.O_RDONLY)
    fcntl.ioctl(directory, FS_IOC_SHUTDOWN, struct.pack("I", WITHOUT_JOURNAL))
    os.close(directory)


def await_unmounted(image):
    wait_until(lambda: not subprocess.check_output(["/sbin/losetup", "-j", image]), "a free loop device")


class Host:
    """The host's programs see its files at `home`, and the test sees them at `outside(path)`.
    With a `file_system` such as xfs, the files are on a loop device, and the host can lose its power.
    `variables` are added to the environment of its programs."""

    def __init__(self, name, work, programs, file_system=None, variables=()):
        self.variables = dict(variables)
        self.name, self.work, self.programs, self.file_system = name, work, programs, file_system
        self.home, self.storage, self.runtime = work / "home", work / f"{name}.storage", work / f"{name}.run"
        self.data, self.init, self.mount_id, self.environment = self.home / "data", None, None, {}
        self.home.mkdir(exist_ok=True)
        (work / "ssh").write_text(SSH)
        (work / "ssh").chmod(0o755)
        if file_system:
            with open(self.storage, "wb") as storage:
                storage.truncate(512 << 20)
            subprocess.run([f"/sbin/mkfs.{file_system}", "-q", self.storage], check=True, capture_output=True)
        else:
            self.storage.mkdir()
        self.boot()

    def __str__(self):
        return self.name

    def boot(self):
        mount = f"mount -o {'loop' if self.file_system else 'bind'} {self.storage} {self.home}"
        self.init = subprocess.Popen(["unshare", "-m", "sh", "-c", f"{mount} && echo up && exec cat"],
                                     stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        if not self.init.stdout.readline():
            raise RuntimeError(f"{mount} has failed")
        mounts = map(str.split, pathlib.Path(f"/proc/{self.init.pid}/mountinfo").read_text().splitlines())
        self.mount_id = next(mount[0] for mount in mounts if mount[4] == str(self.home.resolve()))
        self.set_data_directory(self.data)

    def set_data_directory(self, path):
        self.data = path
        self.environment = {"HOST_PID": str(self.init.pid), "HOME": str(self.home), "FERRY_DATA_DIR": str(path),
                            "FERRY_RUNTIME_DIR": str(self.runtime), "FERRY_CLUSTER": "none",
                            "PATH": f"{self.work}:{self.programs}:/usr/bin:/bin"}
        self.environment.update(stand_in.environment() | self.variables)
        exports = (f"export {name}={shlex.quote(value)}\n" for name, value in self.environment.items())
        (self.work / f"{self.name}.login").write_text("".join(exports))

    def outside(self, path):
        return path_in(self.init.pid, path)

    def spawn(self, *words):
        return subprocess.Popen(["/usr/bin/nsenter", "-m", "-t", str(self.init.pid), *words], env=self.environment, text=True,
                                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def is_own_server(self, pid):
        """The server of a qcow2 disk has no such environment, but a file of this host."""
        return (pathlib.Path(f"/proc/{pid}/comm").read_bytes() in (b"qemu-nbd\n", b"qemu-img\n")
                and any(f"\nmnt_id:\t{self.mount_id}\n" in info.read_text() for info in pathlib.Path(f"/proc/{pid}/fdinfo").iterdir()))

    def processes(self):
        """{PID: arguments}. A sandboxed process has left the host's namespace, so the environment identifies it."""
        found, variable = {}, f"FERRY_RUNTIME_DIR={self.runtime}\0".encode()
        for pid in filter(str.isdigit, os.listdir("/proc")):
            try:
                with open(f"/proc/{pid}/environ", "rb", buffering=0) as environment:
                    if variable in environment.read() or self.is_own_server(pid):
                        found[int(pid)] = pathlib.Path(f"/proc/{pid}/cmdline").read_text().split("\0")
            except OSError:
                pass
        return found

    def signal_all(self, number):
        """Returns whether there was a process."""
        pids = self.processes()
        for pid in pids:
            try:
                os.kill(pid, number)
            except ProcessLookupError:
                pass
        return bool(pids)

    def sync(self):
        if self.file_system:
            subprocess.run(["sync", "-f", self.outside(self.home)], check=True)

    def power_off(self):
        """Kills all processes. A file system on a loop device loses whatever isn't durable yet."""
        self.signal_all(signal.SIGSTOP)
        if self.file_system in ("ext4", "xfs"):
            cut_power(self.outside(self.home))
        wait_until(lambda: not self.signal_all(signal.SIGKILL), f"the end of all processes of {self}")
        self.mount_id = None  # another mount may get that ID
        self.init.communicate()
        if self.file_system:
            await_unmounted(self.storage)
        shutil.rmtree(self.runtime, ignore_errors=True)
