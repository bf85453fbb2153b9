"""Two hosts joined by a link, built from network namespaces, for the migration benchmarks."""

import contextlib
import functools
import json
import os
import re
import shutil
import subprocess
import tempfile
import time

from harness import FERRY, GUEST, LIMIT, Unavailable
from user_network import Namespace

FILL_LIMIT = 300  # seconds for a guest to write all of its memory on a busy host
MIGRATION_LIMIT = 600  # seconds
ADDRESSES = ("10.98.0.1", "10.98.0.2")


class Hosts:
    """A context manager for hosts 0 and 1. `rate` limits each direction of their link, in bit/s, unless it's 0."""

    def __init__(self, rate):
        if os.geteuid() != 0:
            raise Unavailable("network namespaces require root")
        self.networks, self.processes = [Namespace(), Namespace()], []
        self.networks[0].shell(f"ip link add link0 type veth peer name link1 netns /proc/{os.getpid()}/fd/{self.networks[1].fd}")
        for index, network in enumerate(self.networks):
            network.shell(f"ip address add {ADDRESSES[index]}/24 dev link{index}; ip link set link{index} up")
            if rate:
                network.shell(f"tc qdisc add dev link{index} root tbf rate {rate}bit burst 1mb latency 20ms")
        self.folder = tempfile.mkdtemp(prefix="ferry-bench.")
        self.sides = [os.path.join(self.folder, side) for side in "ab"]
        for side in self.sides:
            os.mkdir(side)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for index in (0, 1):
            with contextlib.suppress(RuntimeError, subprocess.TimeoutExpired):  # at most one host has the machine
                self.ferry(index, "kill", "bench")
        for process in reversed(self.processes):
            process.kill()
            process.wait()
        for network in self.networks:
            os.close(network.fd)
        shutil.rmtree(self.folder, ignore_errors=True)

    def start(self, index, *command, **options):
        """Starts a process that is killed along with the hosts. The options are those of subprocess.Popen."""
        with self.networks[index].entered():
            self.processes.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, **options))
        return self.processes[-1]

    @functools.cached_property
    def certificates(self):
        """A directory with a CA and one certificate for both hosts, under the file names that QEMU expects."""
        folder = os.path.join(self.folder, "tls")
        os.mkdir(folder)
        request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
        run(*request, "-subj", "/CN=ca", "-keyout", f"{folder}/ca-key.pem", "-out", f"{folder}/ca-cert.pem")
        run(*request, "-subj", "/CN=host", "-keyout", f"{folder}/server-key.pem", "-out", f"{folder}/server-cert.pem",
            "-CA", f"{folder}/ca-cert.pem", "-CAkey", f"{folder}/ca-key.pem", "-addext", "basicConstraints=CA:FALSE")
        for part in ("key", "cert"):
            os.link(f"{folder}/server-{part}.pem", f"{folder}/client-{part}.pem")
        return folder

    def ferry_command(self, index):
        """Gives each host its own machines and images."""
        return ["env", "-u", "FERRY_DATA_DIR", f"FERRY_RUNTIME_DIR={self.sides[index]}",
                f"FERRY_IMAGE_DIR={self.folder}/images-{index}", FERRY]

    def ferry(self, index, *arguments):
        with self.networks[index].entered():
            return run(*self.ferry_command(index), *arguments, limit=MIGRATION_LIMIT)

    def start_machine(self, append, memory, *options):
        """Starts the machine "bench" on host 0."""
        self.ferry(0, "run", "--name", "bench", "--detach", "--kernel", GUEST, "--append", append, "--memory", memory, *options)

    def machine_pid(self, index):
        return json.loads(self.ferry(index, "ps", "--format", "json"))[0]["pid"]

    def console(self, index):
        return os.path.join(self.sides[index], "bench/console.log")

    def receive(self, index, *receiver_options, tls):
        """Starts a receiver. Returns a function that takes options, migrates the machine there, and returns its statistics."""
        keys = [f"--tls-{option}={self.certificates}/{name}.pem"
                for option, name in (("cert", "server-cert"), ("key", "server-key"), ("ca", "ca-cert")) if tls]
        with open(os.path.join(self.folder, f"receiver-{index}"), "w", encoding="utf-8") as log:
            self.start(index, *self.ferry_command(index), "receive", *receiver_options, *(keys or ["--insecure"]),
                       "--listen", f"{'tls' if tls else 'tcp'}://{ADDRESSES[index]}:0", stdout=log, stderr=log)
        address = wait_for(log.name, r"listening at (\S+)\n")[0][1]
        return lambda *options: json.loads(self.ferry(1 - index, "migrate", "bench", address, "--format", "json", *keys, *options))


def run(*command, limit=LIMIT):
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=limit, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout


def wait_for(path, pattern, limit=LIMIT):
    """Waits until a log matches, and returns the matches. Fails immediately if the test guest reports a failure."""
    give_up, text = time.monotonic() + limit, ""
    while time.monotonic() < give_up and "result=fail" not in text:
        with contextlib.suppress(FileNotFoundError), open(path, encoding="utf-8", errors="replace") as file:
            text = file.read()
        if found := list(re.finditer(pattern, text)):
            return found
        time.sleep(0.02)
    raise RuntimeError(f"expected {pattern!r} in {path}, which ends with {text[-300:]!r}")
