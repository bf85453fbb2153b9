"""A repository beside the hosts of the model of disks. restic reads it, so no test takes ferry's word for a backup."""

import json
import os
import shutil
import subprocess

import restic_repository
from disk_guest import CHURN_STRIDE, SECTOR, fill
from disk_model import compare
from model import Wrong
from single_hosts import WAIT_SECONDS

BLOB = 512 << 10


class Repository:
    def __init__(self, work):
        self.path, self.password, self.target = work / "repository", work / "password", work / "restored"
        self.password.write_text("secret")
        self.password.chmod(0o600)
        restic_repository.create(self.path, "secret")

    def command(self, name):
        return "backup", name, "--to", str(self.path), "--password-file", str(self.password), "--format", "json"

    def restore_command(self, name, backup):
        return "backup", "restore", name, "--at", backup[:12], "--from", self.path, "--password-file", self.password

    def backups(self):
        return {name for name in os.listdir(self.path / "snapshots") if len(name) == 64}

    def restic(self, *words):
        done = subprocess.run(["restic", "-r", self.path, "-p", self.password, "--no-cache", *words],
                              capture_output=True, text=True, check=False)
        if done.returncode:
            raise Wrong(f"restic {words[0]} fails\n{done.stdout}{done.stderr}")
        return done.stdout

    def disks(self, backup):
        """{ID: bytes}"""
        self.restic("restore", "--no-lock", backup, "--target", self.target)
        disks = {path.stem: path.read_bytes() for path in self.target.glob("disk*/*.raw")}
        shutil.rmtree(self.target)
        return disks

    def compare(self, backup, wanted):
        found = self.disks(backup)
        if set(found) != set(wanted):
            raise Wrong(f"a backup has other disks than its machine\n{sorted(found)} instead of {sorted(wanted)}")
        for disk_id, data in wanted.items():
            compare(f"{disk_id} of the backup", found[disk_id], data)


def result_of(process):
    """Waits for `ferry backup`. Returns its JSON, or None if it has failed, and its messages."""
    try:
        output, errors = process.communicate(timeout=WAIT_SECONDS)
    except subprocess.TimeoutExpired as error:
        raise Wrong("ferry backup hangs") from error
    return None if process.returncode else json.loads(output), errors


def reasons(result):
    """{ID: why all of the disk was read}"""
    return {disk["id"]: disk["why_everything"] for disk in result["disks"] if disk["why_everything"]}


def check_one_moment(found, before, writes):
    """The disk must have had the contents `found` between two of the writes of Guest.begin_churn()."""
    data = bytearray(before)
    for number in range(1, writes + 2):
        if data == found:
            return
        fill(data, number * CHURN_STRIDE % (len(data) // SECTOR), 1, number)
    raise Wrong("the disk has never had the contents of its backup")
