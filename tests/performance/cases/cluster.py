"""Cluster operations on three hosts, which are namespaces on this one: creating machines, failover, draining and lease renewals.

No comparable product runs this way, so most cases only measure ferry. Where the store matters, the subject "etcd" is a second
ferry cluster that keeps its data in etcd. Execution traces (devices/execution_trace.h) show when each guest started running."""

import json
import os
import random
import re
import subprocess
import threading
import time

from harness import ANY_GUEST, BUILD, NO_GUEST, Case, Metric, Unavailable, sized
from hosts import ELECTION, LIMIT, SHORT_LEASE, HostError, Hosts, Skipped

DEFAULT_LEASE = ""  # 10 s
# A quick run must survive stalls of a busy host, so its leases are long unless it has to wait for one to expire.
PATIENT_LEASE, PATIENT_ELECTION = "--lease 70s --deadline 60s --stop 500ms --renew 400ms", "--heartbeat 100ms --election 1s-2s"
CAPACITY = "--host-memory 16G --host-cpus 64"
DRAINED, DECIDED, LOST = sized((20, 60, 2), (2, 4, 1))  # numbers of machines
RENEWING, RENEWING_SECONDS = sized((1000, 5), (10, 1))


class Cluster:
    """A cluster that is started for its first measurement and reused for the rest of the case."""

    def __init__(self, lease, store=""):
        self.lease, self.store, self.hosts, self.made = lease, store, None, 0

    def begin(self):
        if not os.path.exists(f"{BUILD}/tests/cluster/trace_check"):
            raise Unavailable("trace_check isn't built (make cluster-tests)")
        if not self.hosts:
            try:
                self.hosts = Hosts(3, lease=self.lease, election=sized(ELECTION, PATIENT_ELECTION), options=CAPACITY,
                                   environment={"FERRY_TEST_STORE": self.store})
            except Skipped as why:
                raise Unavailable(str(why)) from why
        return self.hosts

    def end(self):
        if self.hosts:
            self.hosts.close()
        self.hosts = None

    def create(self, *words):
        self.made += 1
        name = f"m{self.made}"
        return name, self.begin().create(name, "test=idle", *words)

    def first_run(self, uuid, after=0):
        """Returns the CLOCK_BOOTTIME at which a new process first entered the guest after `after`, or None."""
        path = f"{self.hosts.work}/traces/{uuid}.trace"
        if not os.path.exists(path):
            return None
        said = subprocess.run([f"{BUILD}/tests/cluster/trace_check", path], capture_output=True, text=True, check=False)
        begun = [int(when) for when in re.findall(r"ran (\d+) to", said.stdout)]
        return min((when for when in begun if when > after), default=None)


def boottime_ns():
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def until(condition, what):
    """Polls until the condition returns a true value. Requests may fail in the meantime, for example during an election."""
    end, reason = time.monotonic() + LIMIT, ""
    while time.monotonic() < end:
        try:
            if value := condition():
                return value
        except HostError as error:
            reason = f": {error}"
        time.sleep(0.01)
    raise RuntimeError(f"timed out waiting until {what}{reason}")


def delete_all(hosts):
    def is_empty():
        names = hosts.machines()
        for name in names:
            hosts.call_any("vm.delete", name=name)
        return not names
    until(is_empty, "all machines are deleted")


def settle(hosts, names):
    if why := hosts.await_settled(names):
        raise RuntimeError(why)


# ---- creating a machine ----


def create(cluster):
    hosts = cluster.begin()
    asked = boottime_ns()
    name, uuid = cluster.create()
    answered = boottime_ns()
    runs = until(lambda: cluster.first_run(uuid), f"{name} runs")
    until(lambda: hosts.show(name)["state"] == "running", f"{name} is reported as running")
    shown = boottime_ns()
    hosts.ferry(1, "vm", "delete", name, "--wait")
    return {"order_ms": (answered - asked) / 1e6, "runs_ms": (runs - asked) / 1e6, "shown_ms": (shown - asked) / 1e6}


# ---- decisions ----


def decide(cluster):
    """Starts many machines concurrently, and measures how quickly they are placed and how quickly they run."""
    hosts = cluster.begin()
    created = dict(cluster.create("--stopped") for _ in range(DECIDED))
    names, uuids = list(created), set(created.values())
    since = hosts.call(1, "vm.list", timeout=60)["revision"]
    begun = time.monotonic()
    threads = [threading.Thread(target=lambda part=names[i::4]: [hosts.call(1, "vm.start", timeout=60, name=n) for n in part])
               for i in range(4)]
    for thread in threads:
        thread.start()
    placed = set()
    while len(placed) < DECIDED:
        answer = hosts.call(1, "vm.events", timeout=60, since=since)
        placed |= {e["uuid"] for e in answer["events"] if e["event"] == "owner" and e.get("stage") != "none"} & uuids
        since = answer["revision"]
        if time.monotonic() > begun + 120:
            raise RuntimeError(f"only {len(placed)} of {DECIDED} were placed within two minutes")
    decided = time.monotonic() - begun
    for thread in threads:
        thread.join()
    settle(hosts, names)
    ran = time.monotonic() - begun
    delete_all(hosts)
    return {"decisions_per_s": DECIDED / decided, "running_per_s": DECIDED / ran}


# ---- failover ----


class Watch:
    """Watches the store to record when a host last renewed its lease, and when its machines were reassigned."""

    def __init__(self, hosts, host):
        addresses = ",".join(f"10.77.0.{other}:7001" for other in hosts.numbers() if other != host)
        self.renewed, self.host, self.moved = None, f"h{host}", {}
        self.child = subprocess.Popen(["ip", "netns", "exec", f"{hosts.net}-hub", f"{BUILD}/ferry", "cluster", "store", "watch",
                                       "ferry/", "--prefix", "--store", addresses], stdout=subprocess.PIPE, text=True)
        threading.Thread(target=self.read, daemon=True).start()
        until(lambda: self.renewed, "a renewal is seen")

    def read(self):
        for line in self.child.stdout:
            _, kind, key, value = (line.rstrip("\n").split("\t", 3) + [""] * 3)[:4]
            if key == f"ferry/renewals/{self.host}":
                self.renewed = boottime_ns()
            elif kind == "put" and key.startswith("ferry/owners/") and json.loads(value)["host"] not in ("", self.host):
                self.moved.setdefault(key.split("/")[2], boottime_ns())

    def end(self):
        self.child.kill()
        self.child.wait()


def lose(cluster, with_leader):
    hosts = cluster.begin()
    # New machines ensure that every measurement loses the same number, wherever the previous one left them.
    created = dict(cluster.create() for _ in range(LOST))
    theirs = created.values()
    leader = 1 if cluster.store else until(hosts.leader, "the store has a leader")
    victim = leader if with_leader else leader % 3 + 1

    def is_gathered():
        settle(hosts, created)
        elsewhere = [name for name in created if hosts.show(name)["host"] != f"h{victim}"]
        for name in elsewhere:
            hosts.ferry(victim, "vm", "migrate", name, "--to", f"h{victim}", "--wait")
        return not elsewhere

    watch = Watch(hosts, victim)
    try:
        until(is_gathered, f"the machines are on h{victim}")
        watch.moved.clear()
        time.sleep(random.uniform(0, sized(1, 0)))  # the host can fail at any point between two renewals
        hosts.power_off(victim)
        lost = boottime_ns()
        runs = [until(lambda uuid=uuid: cluster.first_run(uuid, lost), f"{uuid} runs elsewhere") for uuid in theirs]
        until(lambda: all(uuid in watch.moved for uuid in theirs), "the machines are reassigned")
    finally:
        watch.end()
    hosts.boot(victim)
    until(lambda: hosts.alive() == 3, "the host rejoins")
    delete_all(hosts)
    decided = max(watch.moved[uuid] for uuid in theirs)
    return {"from_renewal_ms": (max(runs) - watch.renewed) / 1e6, "from_loss_ms": (max(runs) - lost) / 1e6,
            "decided_ms": (decided - watch.renewed) / 1e6}


# ---- many hosts renew their leases ----


def cpu_seconds(pids):
    total = 0
    for pid in pids:
        with open(f"/proc/{pid}/stat", encoding="ascii", errors="replace") as file:
            total += sum(int(ticks) for ticks in file.read().rsplit(")", 1)[1].split()[11:13])
    return total / os.sysconf("SC_CLK_TCK")


def renew(cluster):
    """Each simulated host renews once a second. The CPU time covers the three ferryd processes and etcd."""
    hosts = cluster.begin()
    load = f"{BUILD}/performance/store_load"
    if not os.path.exists(load):
        raise Unavailable("store_load isn't built (needs libnghttp2-dev: scripts/setup bench)")
    pids = [hosts.ferryd(host) for host in hosts.numbers()]
    if cluster.store:
        pids += hosts.sh("cat $work/etcd-pid*").split()
    addresses = ",".join(f"10.77.0.{host}:7001" for host in hosts.numbers())
    before = cpu_seconds(pids)
    done = subprocess.run(["ip", "netns", "exec", f"{hosts.net}-hub", load, "ferry", addresses, "renew", str(RENEWING),
                           str(RENEWING_SECONDS)], capture_output=True, text=True, check=True, timeout=120)
    result = json.loads(done.stdout)
    return {"per_second": result["per_second"], "p50_ms": result["p50_us"] / 1000, "p99_ms": result["p99_us"] / 1000,
            "failed": result["errors"], "cpu_percent": 100 * (cpu_seconds(pids) - before) / RENEWING_SECONDS}


# ---- draining ----


def drain(cluster):
    hosts = cluster.begin()
    names = [cluster.create()[0] for _ in range(DRAINED)]
    settle(hosts, names)
    for host in (2, 3):  # gathers all machines on the first host
        hosts.ferry(1, "cluster", "drain", f"h{host}")
    on_host = lambda host: sum(m["host"] == f"h{host}" for m in hosts.machines().values())
    until(lambda: on_host(1) == len(names), "all are on one host")
    for host in (2, 3):
        hosts.ferry(1, "cluster", "undrain", f"h{host}")
    begun = time.monotonic()
    hosts.ferry(1, "cluster", "drain", "h1")
    until(lambda: on_host(1) == 0, "the host is empty")
    took = time.monotonic() - begun
    hosts.ferry(1, "cluster", "undrain", "h1")
    settle(hosts, names)
    delete_all(hosts)
    return {"drain_s": took, "a_machine_ms": took / len(names) * 1000}


def case(name, title, metrics, measure, lease=sized(SHORT_LEASE, PATIENT_LEASE), rounds=5, stores=("ferry",), guest=ANY_GUEST):
    """Each of the `stores` is a subject with its own cluster."""
    clusters = {store: Cluster(lease, "" if store == "ferry" else store) for store in stores}
    subjects = {store: lambda cluster=cluster: measure(cluster) for store, cluster in clusters.items()}
    return Case(name, title, metrics, subjects, guest=guest, rounds=rounds, end=lambda: [one.end() for one in clusters.values()])


LOSS = [Metric("decided_ms", "ms"), Metric("from_loss_ms", "ms")]
BOTH = ("ferry", "etcd")

CASES = [
    case("cluster-create", "Time until a new machine is accepted, starts running and is reported as running",
         [Metric("order_ms", "ms"), Metric("runs_ms", "ms"), Metric("shown_ms", "ms")], create, rounds=15, stores=BOTH),
    case("cluster-decide", f"Placing and starting {DECIDED} machines at the same time",
         [Metric("decisions_per_s", "/s"), Metric("running_per_s", "/s")], decide),
    case("cluster-lost", "Failover time for a host with two machines and a 2 s lease",
         [Metric("from_renewal_ms", "ms", goal=4000), *LOSS], lambda c: lose(c, False), sized(SHORT_LEASE, DEFAULT_LEASE), stores=BOTH),
    case("cluster-leader-lost", "Failover time for the store leader's host, with a 2 s lease",
         [Metric("from_renewal_ms", "ms", goal=4000), *LOSS], lambda c: lose(c, True), sized(SHORT_LEASE, DEFAULT_LEASE)),
    case("cluster-leader-lost-10s", "Failover time for the store leader's host, with the default 10 s lease",
         [Metric("from_renewal_ms", "ms", goal=12000), *LOSS], lambda c: lose(c, True), DEFAULT_LEASE),
    case("cluster-drain", f"Draining a host with {DRAINED} machines",
         [Metric("drain_s", "s"), Metric("a_machine_ms", "ms")], drain),
    case("cluster-renewals", f"{RENEWING:,} hosts renewing their leases once a second",
         [Metric("per_second", "/s"), Metric("p50_ms", "ms"), Metric("p99_ms", "ms"), Metric("failed", ""),
          Metric("cpu_percent", "%")], renew, sized(DEFAULT_LEASE, PATIENT_LEASE), stores=BOTH, guest=NO_GUEST),
]
