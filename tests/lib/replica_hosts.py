"""Two hosts without shared storage and a witness, for tests and benchmarks of replication.

Each host has the local pool "ssd". With `pool_size`, it's an ext4 file system on a loop device (which needs root), so it can fill up,
and loses whatever isn't durable when its host loses power.
"""

import contextlib
import fcntl
import json
import os
import pathlib
import re
import shutil
import signal
import struct
import subprocess
import threading

from hosts import Hosts, send_signal
from single_hosts import await_unmounted, cut_power, path_in

WITNESS = 3
HAS_LOOP_DEVICES = "FERRY_TEST_UNSHARED" not in os.environ and os.access("/dev/loop-control", os.W_OK) and os.path.exists("/sbin/mkfs.ext4")
JOBS = {"sender": "*.send.job", "receiver": "*.receive.job", "listener": "listener.job"}


class ReplicaHosts(Hosts):
    def __init__(self, lease, pool_size=None, environment=(), **options):
        self.pool_size = pool_size
        super().__init__(3, lease, environment={"security": "", **dict(environment)}, **options)

    def start(self):
        self.sh('. tests/lib/replicas.sh; mkdir "$work/private"')
        self.guest = "ssd:testguest.elf"
        for host in (1, 2):
            storage = f"{self.work}/private{host}"
            if self.pool_size:
                subprocess.run(["/sbin/mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-d", f"{self.work}/ssd{host}", storage, self.pool_size],
                               check=True, capture_output=True)
            else:
                os.rename(f"{self.work}/ssd{host}", storage)
            self.sh(f'facts {host} --host-pool "ssd=$work/private,local"')
        self.sh("replica_hosts_start", must="two hosts and a witness form a cluster")

    def init(self, host):
        return int(pathlib.Path(f"{self.work}/init{host}").read_text(encoding="ascii"))

    def pool(self, host):
        return path_in(self.init(host), f"{self.work}/private")

    def pids(self, host):
        """Sandboxed machines may have PID namespaces of their own."""
        namespace, found = os.readlink(f"/proc/{self.init(host)}/ns/pid"), set(self.machine_pids(host))
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with contextlib.suppress(OSError):
                if os.readlink(f"/proc/{pid}/ns/pid") == namespace:
                    found.add(int(pid))
        return found

    def power_off(self, host):
        if host in self.off:
            return
        for pid in self.pids(host):
            send_signal(pid, signal.SIGSTOP)
        if self.pool_size:
            cut_power(self.pool(host))
        super().power_off(host)

    def boot(self, host):
        if host in self.off:
            if self.pool_size:
                await_unmounted(f"{self.work}/private{host}")
            shutil.rmtree(f"{self.work}/run{host}", ignore_errors=True)  # as /run is empty after a boot
        super().boot(host)

    def job_files(self, host, job):
        return pathlib.Path(f"{self.work}/run{host}/.replicas").glob(JOBS[job])

    def job_pids(self, host, job):
        """The process of a job has a lock on its file."""
        for path in self.job_files(host, job):
            with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
                wanted = struct.pack("hhqqi", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
                kind, *_, pid = struct.unpack("hhqqi", fcntl.fcntl(file, fcntl.F_GETLK, wanted))
                if kind != fcntl.F_UNLCK and pid > 0:
                    yield pid

    def sender_report(self, host):
        for path in self.job_files(host, "sender"):
            with contextlib.suppress(FileNotFoundError):
                return json.loads(pathlib.Path(f"{path}.report").read_text(encoding="utf-8"))
        return {}

    def create_writer(self, name, parameters, disks, *options):
        """Creates a machine that writes records to two disks (guest/tests/records.c)."""
        self.ferry(1, "vm", "create", name, "--wait", "--kernel", self.guest, "--append", f"test=records {parameters}", "--memory", "32M",
                   "--restart", "always", "--disk", disks[0], "--disk", disks[1], *options)
        return self.show(name)["uuid"]


class Records:
    """Follows a writer's consoles on both hosts, which ferry deletes when the machine leaves a host."""

    LINE = re.compile(rb"records (found|wrote)=(\d+) time_ms=(\d+)(?: consistent=(\d))?\r?\n")

    def __init__(self, hosts, uuid):
        self.paths = {host: f"{hosts.work}/run{host}/{uuid}/console.log" for host in (1, 2)}
        self.files, self.unparsed = {1: {}, 2: {}}, {1: b"", 2: b""}  # `files`: by inode, oldest first
        self.writer = 1  # the host of the last line
        self.written = []  # (number, time_ms) of some of the records that the disks should hold
        self.boots = []  # (host, previous host, whether the disks were consistent, the entries of `written` that they didn't hold)
        self.lock, self.is_closed = threading.Lock(), threading.Event()
        self.thread = threading.Thread(target=self.follow, daemon=True)
        self.thread.start()

    def close(self):
        self.is_closed.set()
        self.thread.join()
        for file in (*self.files[1].values(), *self.files[2].values()):
            file.close()

    def follow(self):
        while not self.is_closed.wait(0.05):
            self.poll()

    def read(self, host):
        """Keeps every log open, because a failed incoming migration puts the previous one back, and its lines mustn't count twice."""
        files, text = self.files[host], b""
        with contextlib.suppress(FileNotFoundError):
            file = open(self.paths[host], "rb", buffering=0)  # pylint: disable=consider-using-with
            if files.setdefault(os.fstat(file.fileno()).st_ino, file) is not file:
                file.close()
        for file in files.values():
            if os.fstat(file.fileno()).st_size < file.tell():
                file.seek(0)
            text += file.read()
        complete, newline, self.unparsed[host] = (self.unparsed[host] + text).rpartition(b"\n")
        return complete + newline

    def poll(self):
        """Returns the number of the last record that the guest has reported."""
        with self.lock:
            # The other host is read first, so that the writer's last lines are complete if the machine has just moved.
            for host, text in reversed([(host, self.read(host)) for host in (3 - self.writer, self.writer)]):
                for word, number, time_ms, consistent in self.LINE.findall(text):
                    self.take(host, word, (int(number), int(time_ms)), consistent == b"1")
            return self.written[-1][0] if self.written else 0

    def take(self, host, word, record, is_consistent):
        if word == b"found":
            self.boots.append((host, self.writer, is_consistent, [one for one in self.written if one[0] > record[0]]))
            self.written = [one for one in self.written if one[0] < record[0]]
        self.written.append(record)
        self.writer = host
