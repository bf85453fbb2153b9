"""The machines of one benchmark, made with ferry's commands: one for the set-up, the templates, and a clone for each run."""

import hashlib
import json
import os
import subprocess
from pathlib import Path

import files
from errors import Failure
from tables import label_of

SNAPSHOT = "ready"
BOOT_TIMEOUT = "30m"
END_SECONDS = 30
DISK_OPTIONS = ("--disk-size=", "--user=", "--user-data=")  # their effects stay on the disk of the set-up
# Lists the cloud-init modules that already ran, for skip_finished_modules() in ferry-guest/prepare_login.sh.
SAVE_FINISHED_MODULES = "[ ! -d /var/lib/cloud/instance/sem ] || cp -r /var/lib/cloud/instance/sem /var/lib/cloud/ferry-finished"


def last_words(text):
    return " / ".join(text.strip().splitlines()[-3:])[-500:]


def measure_option(plan):
    return "--measure=with-output" if plan["keeps_output"] else "--measure=without-output"


def end_process(process):
    """Lets a command undo what it has begun."""
    process.terminate()
    try:
        process.wait(END_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


class Machines:
    """The names of all machines and images begin with `prefix`. So a later process finds what a killed one has left."""

    def __init__(self, program, prefix, directory, announce):
        self.program, self.prefix, self.directory, self.announce = program, prefix, directory, announce

    def start(self, words, stdout, stderr, pass_fds=()):
        return subprocess.Popen([self.program, *words], stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, text=True,
                                errors="replace", pass_fds=pass_fds, env={**os.environ, "FERRY_CLUSTER": "none"})

    def call(self, *words, what=None, check=True, shows_errors=False):
        """Returns the standard output of a ferry command. With `shows_errors`, the user sees all of its standard error."""
        with self.start(words, subprocess.PIPE, subprocess.PIPE) as process:
            try:
                output, errors = process.communicate()
            finally:
                end_process(process)
        if shows_errors:
            lines = errors.splitlines()
            errors = lines.pop() if process.returncode and lines else ""
            for line in lines:
                self.announce(line, stays=True)
        if process.returncode and check:
            printed = last_words(errors or output)
            raise Failure(f"{what or f'`ferry {words[0]}`'} failed with status {process.returncode} and printed "
                          + (f'"{printed}"' if printed else "nothing"))
        return output

    def ask(self, *words):
        return json.loads(self.call(*words, "--format=json"))

    def own_names(self, *listing):
        """Images with equal contents are one entry with several names."""
        return [name for each in self.ask(*listing) for name in each.get("names", [each["name"]]) if name.startswith(self.prefix)]

    def name_for(self, kind, *contents):
        return f"{self.prefix}{kind}{hashlib.sha256(json.dumps(contents).encode()).hexdigest()[:8]}"

    def remove(self, name):
        self.call("kill", name, check=False)
        self.call("rm", "--yes", name, check=False)

    def clean_up(self, keep=()):
        """Returns the names of the machines and of the images that are left."""
        for name in self.own_names("ps", "--all"):
            if name not in keep:
                self.remove(name)
        for name in self.own_names("image", "ls"):
            self.call("image", "rm", name, check=False)  # refused while a template needs the image
        return self.own_names("ps", "--all"), self.own_names("image", "ls")

    def run_scripts(self, name, combination, kind):
        timeout = combination["timeout"] if kind == "prepare" else []
        for script in combination[kind]:
            self.call("exec", *combination["environment"], *timeout, name, "--", "sh", "-c", script, what=f"--{kind}")

    def boot(self, name, image, combination, inputs):
        """Returns the path of the image's disk. The user sees cloud-init's warnings, and the console of a boot that fails."""
        self.call("run", f"--name={name}", "--detach", "--no-wait", *combination["machine_options"], image)
        self.call("wait", "--ready", "--timeout", BOOT_TIMEOUT, name, what=f"the boot check for '{label_of(combination)}'", shows_errors=True)
        user = [word for word in combination["environment"] if word.startswith("--user=")]
        for option, _, directory in (word.partition("=") for word in combination["environment"]):
            if option == "--workdir":
                self.call("exec", *user, name, "--", "mkdir", "-p", "--", directory)
        self.call("exec", *combination["environment"], *(f"--in={path}" for path in inputs), name, "--", "true")
        return Path(self.ask("inspect", name)["disks"][0].get("base", ""))

    def set_up(self, combination, digests):
        """Returns an image of the disk after --setup. Only an image can boot with any options of `ferry run`."""
        name = self.name_for("s", *(combination[key] for key in ("image", "inputs", "setup", "environment")),
                             [word for word in combination["machine_options"] if word.startswith(DISK_OPTIONS)])
        if name in self.own_names("image", "ls"):
            return name
        self.announce("running --setup")
        disk = self.directory / f"{name}.raw"
        files.remove(disk)
        try:
            digests[combination["image"]] = self.boot(name, combination["image"], combination, combination["inputs"]).parent.name
            self.run_scripts(name, combination, "setup")
            if any(word.startswith("--user-data=") for word in combination["machine_options"]):
                self.call("exec", name, "--", "sh", "-c", SAVE_FINISHED_MODULES)
            self.call("snapshot", "--disks-only", "--freeze=on", name, SNAPSHOT)
            self.call("kill", name)
            self.call("disk", "export", f"--snapshot={SNAPSHOT}", f"{name}/disk0", disk)
            self.call("image", "import", "--quiet", f"--name={name}", f"--max-size={disk.stat().st_size}", disk)
        finally:
            files.remove(disk)
        self.remove(name)
        return name

    def template_name(self, combination, warmup):
        """Combinations that differ only in what happens after the template have the same one."""
        keys = ["image", "machine_options", "inputs", "setup", "environment", *["prepare", "command"] * bool(warmup)]
        return self.name_for("t", *(combination[key] for key in keys))

    def make_template(self, name, label, combination, plan):
        """Leaves a stopped machine with a snapshot. Returns what the report says about the machine."""
        digests = {}
        image = self.set_up(combination, digests) if combination["setup"] else combination["image"]
        self.announce(f"booting {label}")
        base = self.boot(name, image, combination, [] if combination["setup"] else combination["inputs"])
        digests[combination["image"] + " after the set-up" * bool(combination["setup"])] = base.parent.name
        for _ in range(plan["warmup"]):
            self.run_scripts(name, combination, "prepare")
            self.call("exec", measure_option(plan), *combination["environment"], *combination["timeout"], name, "--",
                      *combination["command"], what="warmup run", check=not plan["ignore_failure"])
        # Without sync, each clone would write the boot's dirty pages while it is measured.
        kernel = self.call("exec", name, "--", "sh", "-c", "sync; uname -r").strip()[:100]
        self.call("snapshot", "--freeze=off", name, SNAPSHOT)
        self.call("kill", name)
        return {"digests": digests, "guest_kernel": kernel}

    def clone(self, template):
        name = f"{self.prefix}r{os.urandom(4).hex()}"  # never used before, also on the target of a migration
        self.call("clone", f"{template}/{SNAPSHOT}", f"--name={name}", "--preload", "--rm")
        return name
