#!/usr/bin/env python3
# test: soak kvm namespaces leases limit=3600 -- --seed 200 --runs 4 --steps 50 --without restore_cluster,leave
"""The model of a cluster's disks (random_disks.py), with backups. restic restores each one with the model's contents, and stops,
starts, snapshots and migrations leave the next one incremental."""

import json
import re
import sys

import random_disks  # first, because it finds tests/lib

# pylint: disable=wrong-import-order
import model
from backup_model import Repository, reasons
from model import Wrong, operation

# The lines of the log after which the maps of changes must still count.
HARMLESS = re.compile(r"\(the guest of|\(the target's|ferry (backup|kill|snapshot|vm (start|stop|migrate)|cluster \w*drain|prune disks|disk export)")


class World(random_disks.World):
    def __init__(self, options):
        super().__init__(options)
        self.repository = Repository(self.work)
        self.last_backups = {}  # {Machine: its position in the log}

    @operation(30, essential=True)
    def backup(self, dice):
        machine = self.pick(dice)
        result = json.loads(self.ferry(*self.repository.command(machine.name)))
        self.repository.compare(result["id"], {name: disk.data for name, disk in machine.disks.items()})
        is_tracked = machine in self.last_backups and all(map(HARMLESS.match, self.log[self.last_backups[machine]:]))
        if any(is_tracked or "spot check" in reason for reason in reasons(result).values()):
            raise Wrong(f"the map of changes is lost or wrong\n{reasons(result)}")
        self.last_backups[machine] = len(self.log)


if __name__ == "__main__":
    try:
        sys.exit(model.main(World, model.arguments(__doc__).parse_args()))
    except random_disks.Skipped as skipped:
        print(skipped)
