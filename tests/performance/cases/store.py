"""Compares ferry's store with etcd on the same disk: durable writes, linearizable reads, watches, memory and failover.

Except in store-million, every measurement starts new members, so it isn't affected by what earlier ones wrote. Both systems
send a heartbeat every 50 ms, and have an election timeout of 250 to 500 ms."""

import contextlib
import functools
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time

from harness import BUILD, LIMIT, NO_GUEST, QUICK, Case, Metric, Unavailable, sized

LOAD = os.path.join(BUILD, "performance/store_load")
FERRYD = os.path.join(BUILD, "ferryd")
FERRY = os.path.join(BUILD, "ferry")
PORTS = {"ferry": 17000, "etcd": 17200}


class Members:
    """The members of one system, which communicate over loopback."""

    def __init__(self, system, count, folder):
        self.system, self.count, self.folder, self.base, self.processes = system, count, folder, PORTS[system], {}

    def client(self, number):
        return f"127.0.0.1:{self.base + number}"

    def clients(self):
        return ",".join(self.client(number) for number in range(1, self.count + 1))

    def start(self, number):
        data, peer = os.path.join(self.folder, f"{self.system}{number}"), self.base + 50
        if self.system == "ferry":
            command = [FERRYD, "--store-only", "--data", data, "--name", f"m{number}", "--log-level", "error",
                       "--listen-peer", f"127.0.0.1:{peer + number}", "--listen-client", self.client(number),
                       "--insecure", "--heartbeat", "50ms", "--election", sized("250ms-500ms", "1s-2s")]
            if number == 1:
                command.append("--bootstrap")
            elif not os.path.exists(data):
                request = [FERRY, "cluster", "store", "members", "token", "--store", self.clients()]
                token = self.wait(lambda: subprocess.run(request, capture_output=True, text=True, check=False).stdout.strip())
                command += ["--join", f"{token}@{self.client(1)}"]
        else:
            cluster = ",".join(f"m{i}=http://127.0.0.1:{peer + i}" for i in range(1, self.count + 1))
            command = ["etcd", "--name", f"m{number}", "--data-dir", data, "--logger", "zap", "--log-level", "error",
                       "--listen-client-urls", f"http://{self.client(number)}",
                       "--advertise-client-urls", f"http://{self.client(number)}",
                       "--listen-peer-urls", f"http://127.0.0.1:{peer + number}",
                       "--initial-advertise-peer-urls", f"http://127.0.0.1:{peer + number}",
                       "--initial-cluster", cluster, "--initial-cluster-state", "new",
                       "--heartbeat-interval", "50", "--election-timeout", sized("250", "1000")]
        self.processes[number] = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def voters(self, count):
        def there():
            members = self.members()
            return sum(member["role"] in ("leader", "voter") for member in members) == count
        return there

    def members(self):
        run = subprocess.run([FERRY, "cluster", "store", "members", "--format", "json", "--timeout", "2s", "--store", self.clients()],
                             capture_output=True, text=True, check=False)
        return json.loads(run.stdout) if run.returncode == 0 else []

    def leader(self):
        if self.system == "ferry":
            return next((int(member["name"][1:]) for member in self.members() if member["role"] == "leader"), None)
        for number in self.processes:
            run = subprocess.run(["etcdctl", "--endpoints", self.client(number), "endpoint", "status", "-w", "json"],
                                 capture_output=True, text=True, check=False, env=dict(os.environ, ETCDCTL_API="3"))
            if run.returncode == 0:
                status = json.loads(run.stdout)[0]["Status"]
                if status.get("leader") == status["header"]["member_id"]:  # etcd omits the field during an election
                    return number
        return None

    def wait(self, what):
        end = time.monotonic() + 2 * LIMIT
        while not (value := what()):
            if time.monotonic() > end:
                raise RuntimeError(f"timed out waiting for {self.system} to serve requests")
            time.sleep(0.1)
        return value

    def kill(self, number):
        self.processes[number].send_signal(signal.SIGKILL)
        self.processes.pop(number).wait()

    def memory(self):
        kib = 0
        for process in self.processes.values():
            with open(f"/proc/{process.pid}/smaps_rollup", encoding="utf-8") as file:
                kib += sum(int(line.split()[1]) for line in file if line.startswith("Pss:"))
        return kib

    def load(self, work, clients, seconds=2):
        """Runs store_load and returns its figures. A quick run tries again if a stall of the host made requests fail."""
        def attempt():
            # The etcd client takes a single address. Using the leader's spares it an extra hop.
            address = self.clients() if self.system == "ferry" else self.client(self.wait(self.leader))
            done = subprocess.run([LOAD, self.system, address, work, str(clients), str(sized(seconds, 1))],
                                  capture_output=True, text=True, check=False, timeout=900)
            result = None if done.returncode else json.loads(done.stdout)
            if result and result["per_second"] and not result["errors"]:
                return {key: result[key] for key in ("per_second", "p50_us", "p99_us", "p999_us")}
            if not QUICK:
                raise RuntimeError(f"store_load failed: {done.stdout}{done.stderr}")
            return None
        return self.wait(attempt)

    def fill(self, keys):
        self.load("fill", sized(keys // 10000, 1))


@contextlib.contextmanager
def running(system, count):
    if not os.path.exists(LOAD):
        raise Unavailable("store_load isn't built (it needs libnghttp2-dev: scripts/setup bench)")
    if system == "etcd" and not (shutil.which("etcd") and shutil.which("etcdctl")):
        raise Unavailable("etcd isn't installed (scripts/setup bench)")
    members = Members(system, count, tempfile.mkdtemp(prefix="store-bench.", dir=BUILD))
    try:
        for number in range(1, count + 1):
            members.start(number)
            if system == "ferry":
                members.wait(members.voters(number))
        members.wait(members.leader)
        yield members
    finally:
        for number in list(members.processes):
            members.kill(number)
        shutil.rmtree(members.folder, ignore_errors=True)


def case(name, title, metrics, measure, rounds=5, end=None):
    return Case(name, title, metrics, {system: functools.partial(measure, system) for system in PORTS},
                guest=NO_GUEST, rounds=rounds, end=end)


def load_case(work, clients, count, title, goals=True):
    def measure(system):
        with running(system, count) as members:
            return members.load(work, sized(clients, min(clients, 10)))

    metrics = [Metric("per_second", "/s", goal=(2, "etcd") if goals else None, at_least=True),
               Metric("p50_us", "µs", goal=(0.5, "etcd") if goals else None), Metric("p99_us", "µs"), Metric("p999_us", "µs")]
    return case(f"store-{work}-{clients}" + ("" if count == 1 else f"-of-{count}"), title, metrics, measure, rounds=7)


def million_case():
    """Filling a store is slow, so its member is reused. The measurements only overwrite existing keys."""
    stack = contextlib.ExitStack()

    @functools.cache
    def filled(system):
        members = stack.enter_context(running(system, 1))
        members.fill(1000000)
        return members

    return case("store-million", "Durable 256-byte writes from 32 clients to one member that holds a million keys",
                [Metric("per_second", "/s"), Metric("p50_us", "µs"), Metric("p999_us", "µs", goal=(1, "etcd"))],
                lambda system: filled(system).load("put", 32, seconds=15), end=stack.close)


def memory(system):
    with running(system, 1) as members:
        members.fill(100000)
        return {"pss": members.memory()}


def failover(system):
    with running(system, 3) as members:
        with subprocess.Popen([LOAD, system, members.clients(), "gap", "1", sized("8", "1")], stdout=subprocess.PIPE) as load:
            time.sleep(sized(1, 0.5))
            members.kill(members.wait(members.leader))
            gap = json.load(load.stdout)["gap_ms"]
        members.wait(members.leader)  # a store that never recovered would report a tiny gap
        return {"gap": gap}


CLIENTS = {1: "one client", 8: "8 clients", 32: "32 clients", 128: "128 clients"}
CASES = [
    *[load_case("put", count, 1, f"Durable 256-byte writes from {clients} to one member") for count, clients in CLIENTS.items()],
    *[load_case("read", count, 1, f"Linearizable reads by {clients} from one empty member") for count, clients in CLIENTS.items()],
    *[load_case("put", count, 3, f"Durable 256-byte writes from {CLIENTS[count]} to three members that share a disk")
      for count in (1, 32)],
    *[load_case("watch", count, 1, f"Time for a write to reach {count:,} watchers", goals=False) for count in (100, 1000)],
    million_case(),
    case("store-memory", "Memory usage (PSS) of a member that holds 100,000 values of 256 bytes", [Metric("pss", "KiB")], memory),
    case("store-failover", "Longest gap between a client's writes when the leader of three members is killed",
         [Metric("gap", "ms", goal=500)], failover),
]
