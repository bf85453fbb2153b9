"""Compares API latency over HTTPS and over ferryd's Unix socket, alternating between two persistent connections."""

import json
import os
import shutil
import socket
import ssl
import statistics
import subprocess
import tempfile
import time

from harness import BUILD, GUEST, NO_GUEST, Case, Metric, sized

FERRY, FERRYD = os.path.join(BUILD, "ferry"), os.path.join(BUILD, "ferryd")
PEER, CLIENT, WEB = 23700, 23701, 23702
WARM_UP, REQUESTS, MACHINES = sized((100, 500, 20), (0, 10, 2))


class Host:
    """A single-host cluster."""

    def __init__(self):
        self.folder, self.process, self.token = None, None, None

    def begin(self):
        self.folder = tempfile.mkdtemp(prefix="ferry-bench-web.")
        self.process = subprocess.Popen(
            [FERRYD, "--data", f"{self.folder}/data", "--runtime-dir", self.folder, "--name", "h1", "--bootstrap",
             "--listen-peer", f"127.0.0.1:{PEER}", "--listen-client", f"127.0.0.1:{CLIENT}",
             "--listen-web", f"127.0.0.1:{WEB}", "--log-level", "error"])
        end = time.monotonic() + 60
        while self.ferry("cluster", "init", check=False).returncode and time.monotonic() < end:
            time.sleep(0.1)
        self.token = self.ferry("cluster", "token", "create", "--role", "operator").stdout.strip()
        for number in range(MACHINES):
            self.ferry("vm", "create", f"m{number}", "--kernel", GUEST, "--stopped")

    def ferry(self, *words, check=True):
        done = subprocess.run([FERRY, *words, "--runtime-dir", self.folder], capture_output=True, text=True, check=False)
        if check and done.returncode:
            raise RuntimeError(done.stderr.strip())
        return done

    def end(self):
        if self.process:
            self.process.terminate()
            self.process.wait()
            shutil.rmtree(self.folder)
        self.process = None


def receive(stream):
    if data := stream.recv(1 << 20):
        return data
    raise RuntimeError("ferryd closed the connection")


class Local:
    """A client of the Unix socket, which carries one JSON object per line."""

    def __init__(self, host):
        self.stream = socket.socket(socket.AF_UNIX)
        self.stream.connect(f"{host.folder}/.ferryd.sock")
        self.read()  # the hello

    def read(self):
        answer = b""
        while not answer.endswith(b"\n"):
            answer += receive(self.stream)
        return answer

    def ask(self, method, _path):
        self.stream.sendall(json.dumps({"id": 1, "method": method}).encode() + b"\n")
        if b'"result"' not in self.read():
            raise RuntimeError(f"{method} failed")


class Https:
    def __init__(self, host):
        context = ssl.create_default_context(cafile=f"{host.folder}/data/tls/ca.pem")
        self.token = host.token
        plain = socket.create_connection(("127.0.0.1", WEB))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = context.wrap_socket(plain, server_hostname="h1")

    def ask(self, _method, path):
        self.stream.sendall(f"GET {path} HTTP/1.1\r\nHost: h1\r\nAuthorization: Bearer {self.token}\r\n\r\n".encode())
        answer = b""
        while b"\r\n\r\n" not in answer:
            answer += receive(self.stream)
        head, body = answer.split(b"\r\n\r\n", 1)
        if not head.startswith(b"HTTP/1.1 200 "):
            raise RuntimeError(head.split(b"\r\n")[0].decode())
        length = int(head.lower().split(b"content-length: ")[1].split(b"\r\n")[0])
        while len(body) < length:
            body += receive(self.stream)


def compare(host, method, path):
    clients, times = [Local(host), Https(host)], ([], [])
    for number in range(WARM_UP + REQUESTS):
        for client, spent in zip(clients, times):
            begun = time.perf_counter()
            client.ask(method, path)
            if number >= WARM_UP:
                spent.append((time.perf_counter() - begun) * 1000)
    for client in clients:
        client.stream.close()
    # Each request passes through several threads, so use the 10th percentile, which other programs disturb the least.
    local, https = (statistics.quantiles(spent, n=10)[0] for spent in times)
    return {"socket_ms": local, "https_ms": https, "more_ms": https - local}


def case(name, title, method, path):
    host = Host()
    metrics = [Metric("socket_ms", "ms"), Metric("https_ms", "ms"), Metric("more_ms", "ms", 0.3)]
    return Case(name, title, metrics, {"ferry": lambda: compare(host, method, path)}, guest=NO_GUEST, rounds=5,
                begin=host.begin, end=host.end)


CASES = [
    case("web", "Latency of an API request over HTTPS and over the Unix socket", "cluster.status", "/v1/cluster"),
    case("web-list", f"Latency of listing {MACHINES} machines over HTTPS and over the Unix socket", "vm.list", "/v1/machines"),
]
