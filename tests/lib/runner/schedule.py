"""Decides which tests run at the same time.

A test that mostly waits counts as a quarter of a CPU, and one that computes as a whole CPU. Tests start, the longest
first, until the CPUs are used up. Tests in the background come on top of that, with a low priority.

Labs come first, and no test that waits runs beside them. Among the many processes of such tests, a lab gets so little
CPU time that it does hardly more than take its timer interrupts.
"""

import os

from xdist.scheduler import LoadScheduling

from .jobs import job_of

CPUS = min(len(os.sched_getaffinity(0)), 4)  # beyond that, the disk and the kernel's locks limit the tests
WAITING_PER_CPU = 4
WORKERS = CPUS * (WAITING_PER_CPU + 1)
LEASE_TESTS = CPUS + 1


def uses_lab(job):
    return job.in_lab or "lab" in job.needs


def load_of(job):
    if "background" in job.needs:
        return 0
    return 1 if uses_lab(job) or "cpu" in job.needs else 1 / WAITING_PER_CPU


def may_start(job, running):
    def count(need):
        return sum(need in other.needs for other in running)

    if count("alone") or "alone" in job.needs:
        return not running
    if "background" in job.needs:
        return count("background") < CPUS
    if (load_of(job) < 1 or "leases" in job.needs) and any(map(uses_lab, running)):
        return False
    if "leases" in job.needs and count("leases") >= LEASE_TESTS:
        return False
    return sum(map(load_of, running)) + load_of(job) <= CPUS


def batches(jobs):
    """Lists of indices into `jobs`, in the order in which they should start. The tests of a list share a boot of the lab."""
    found = {}
    for index, job in enumerate(jobs):
        found.setdefault(job.shared_boot or index, []).append(index)

    def order(batch):
        first = jobs[batch[0]]
        # Only few tests with leases run at a time, so these would be the last to end.
        seconds = sum(jobs[index].seconds for index in batch) * (3 if "leases" in first.needs else 1)
        return "alone" in first.needs, not uses_lab(first), -seconds

    return sorted(found.values(), key=order)


class Scheduler(LoadScheduling):
    """A worker of xdist starts a test only when it knows its next one. To keep that choice open, the scheduler sends the
    last test of each batch twice, and the worker ignores the second (conftest.py). So an idle worker has at most one
    pending test."""

    def schedule(self):
        if self.collection is None:
            if not self._check_nodes_have_same_collection():
                return
            self.collection = next(iter(self.node2collection.values()))
            self.jobs = [job_of(node_id) for node_id in self.collection]
            self.pending = batches(self.jobs)
        self.check_schedule()

    def check_schedule(self, node=None, duration=0):
        running = [self.jobs[sent[-1]] for sent in self.node2pending.values() if len(sent) > 1]
        idle = [node for node, sent in self.node2pending.items()
                if len(sent) <= 1 and node in self.node2collection and not node.shutting_down]
        for batch in list(self.pending):
            job = self.jobs[batch[0]]
            if idle and may_start(job, running):
                worker = idle.pop()
                self.pending.remove(batch)
                self.node2pending[worker] += batch + batch[-1:]
                worker.send_runtest_some(batch + batch[-1:])
                running.append(job)

    def remove_node(self, node):
        """Returns the test during which the worker has died, if it has."""
        sent = self.node2pending.pop(node)
        if len(sent) > 2:
            self.pending.insert(0, sent[1:-1])
        if self.collection is not None:
            self.check_schedule()
        return self.collection[sent[0]] if len(sent) > 1 else None
