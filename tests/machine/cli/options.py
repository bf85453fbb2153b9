#!/usr/bin/env python3
# test: quick
"""An option that a command accepts has an effect. Prints TAP.

The commands and their options come from --help-all, which is made from their tables, so new ones are tested, too.
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

FERRY = Path(__file__).resolve().parents[3] / "build/ferry"
NOWHERE = "/dev/null/nowhere"
VALUES = {"TIME": "1s", "SIZE": "1G", "[+]SIZE": "1G", "N": "1", "PERCENT": "1", "FILE": "./empty.json",
          "DISK": "web/disk0", "DISK[,DISK]...": "disk0", "KEY=VALUE": "a=b", "TOKEN@HOST:PORT": "t@h:1"}
# Arguments of the commands whose usage line doesn't say enough.
ARGUMENTS = {"cp": "web:a b", "set": "web --cpus 2", "dump": "web new", "disk export": "web/disk0 new",
             "type": "web a", "commit": "web image", "cluster api": "vm.list", "create": "web --kernel /kernel", "migrate": "web host2",
             **{f"backup{words}": "web --to nas" for words in ("", " create", " schedule", " schedule add", " schedule rm")},
             "backup restore": "web", "declare-dead": "web --yes", "cluster declare-dead": "h --yes"}
failed = False


def ferry(*words):
    return subprocess.run([FERRY, *words], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                          text=True, timeout=30, check=False)


def report(what, faults, count=1):
    global failed
    failed |= bool(faults) or not count
    print("".join(f"# {fault}\n" for fault in faults) + f"{'not ok' if faults or not count else 'ok'} - {what}")


def refusals(what, cases):
    """Each case is a command line that must fail, and a pattern for its message."""
    results = [(words, pattern, ferry(*words)) for words, pattern in cases]
    report(f"{what} ({len(results)} cases)", [f"ferry {' '.join(words)}: {result.stdout.strip()}" for words, pattern, result in results
                                              if result.returncode not in (1, 2, 125, 255) or not re.search(pattern, result.stdout)],
           len(results))


def value_for(name):
    return VALUES.get(name.split("|")[0], name.split("|")[0] if name.islower() else "web")


class Command:
    def __init__(self, words):
        self.words, self.help = words, ferry(*words, "--help-all").stdout
        rows = re.findall(r"^  (?:-., |    )--([a-z-]+)(?: (\S+))?(.*(?:\n {30}.*)*)", self.help, re.M)
        self.options = {name: (value, " ".join(text.split())) for name, value, text in rows}
        self.examples = re.findall(r"^  [^#].*", self.help.partition("\nExamples:\n")[2].replace("\\\n", ""), re.M)
        usage = self.help.splitlines()[0].split(" | ")[0]
        for _ in range(3):
            usage = re.sub(r"\[[^][]*\]|\.\.\.", "", usage)
        known = ARGUMENTS.get(" ".join(words).removeprefix("vm "))
        self.arguments = known.split() if known else [value_for(word) for word in usage.split()[2 + len(words):]]

    def with_members(self):
        yield self
        if "COMMAND --help" in self.help:
            for name in re.findall(r"^  (?!ferry )([a-z][a-z-]*) ", self.help, re.M):
                yield from Command([*self.words, name]).with_members()

    def option(self, name):
        value = self.options[name][0]
        return [f"--{name}", value_for(value)] if value else [f"--{name}"]

    def line(self, *options):
        return [*self.words, *options, *self.arguments]

    def section(self, heading):
        return re.findall(r"^  (?:-., |    )--([a-z-]+)", self.help.partition(f"\n{heading}:\n")[2].split("\n\n")[0], re.M)


def check_tables(commands):
    remote = [c for c in commands if c.options.get("cluster", [""])[0]]
    refusals("--cluster is never ignored", [(c.line("--cluster", NOWHERE), f"{NOWHERE}|cannot commit cluster machine|not supported for cluster machines") for c in remote])
    refusals("nor in the forms without a name", [([*c.words, form, "--cluster", NOWHERE], "no effect|name is required in a cluster|supported for cluster machines")
                                                 for c in remote for form in re.findall(r"\| (--\S+)", c.help.splitlines()[0])])
    refusals("options for this host are refused with a cluster", [
        (c.line("--cluster", NOWHERE, *c.option(name)), f"--{name}") for c in remote for name in c.section("Standalone options")])
    relations = [(c, name, kind, other) for c in commands for name, (_, text) in c.options.items()
                 for kind, other in re.findall(r"; (requires|conflicts with|implies) --([a-z-]+)(?=;|$)", text)]
    report("relations name options of the same command", [f"{c.words} --{name}" for c, name, _, other in relations
                                                          if other not in c.options])
    refusals("an option without the one that it needs", [(c.line(*c.option(name)), f"requires --{other}")
                                                         for c, name, kind, other in relations if kind == "requires"])
    refusals("options that exclude each other", [(c.line(*c.option(name), *c.option(other)), "cannot be used together|no effect with|requires --")
                                                 for c, name, kind, other in relations if kind == "conflicts with"])
    report("the help lists --cluster apart", [c.words for c in remote if c.words[0] != "vm" and "cluster" not in c.section("Cluster options")])


def check_examples(commands):
    """The parser reads the options before --help, and stops there. A command for the guest is left out."""
    lines = [shlex.split(re.split(r" -- | >|(?<= debian) (?=\w)", line)[0])[1:] for c in commands for line in c.examples]
    by_name = {" ".join(c.words): c for c in commands}
    results = [(words, ferry(*(w for w in words if words[0] not in ("ssh", "exec") or w == words[0] or w[0] == "-" or ":" in w),
                             "--help"))
               for words in lines]
    report("the examples have valid options", [f"{words}: {r.stdout}" for words, r in results if r.returncode], len(lines))
    most_used = "run ps ssh console logs cp stop start rm image restart kill exec set inspect stats snapshot restore migrate net"
    report("the most used commands have examples", [name for name in most_used.split() if not by_name[name].examples])


def check_forms():
    Path("config.json").write_text('{"cpus": 2}')
    Path("debian").write_bytes(b"")
    Path("web").write_bytes(b"")
    refusals("options of another form", [(line.split(), pattern) for line, pattern in [
        ("run --kernel k --user anna", "require an image"), ("run --kernel k --disk-size 1G", "requires an image"),
        ("run --kernel k --no-wait", "image-based"), ("run --cpus 4 --config config.json", "Put --config first"),
        ("rm --all --keep-disks", "no effect"), ("ps -q --format json", "no effect"), ("ssh --stdio -t web", "only forwards"),
        (f"restore web first --preload --cluster {NOWHERE}", "no effect"),
        ("vm ls --cluster . --certificates .", "use --cluster tls")]])
    refusals("neither a dot nor a file changes what a word means", [(line.split(), pattern) for line, pattern in [
        ("snapshot web v1.2", "invalid snapshot name.*--file"), ("vm restore web v1.2", "invalid snapshot name"),
        ("vm snapshot import web.ova", "on this host"),
        ("restore web first", "machine 'web' not found"), ("run debian --cpus 1 --boot disk7", "disk7")]])


with tempfile.TemporaryDirectory() as work:
    os.chdir(work)
    Path("empty.json").write_text("{}")
    os.environ.update({f"FERRY_{name}_DIR": f"{work}/{name}" for name in ("RUNTIME", "DATA", "IMAGE")})
    for variable in ("FERRY_CLUSTER", "FERRY_CERTIFICATES"):
        os.environ.pop(variable, None)
    everything = [*Command([]).with_members(), *(Command(["snapshot", word]) for word in ("ls", "verify", "export"))]
    check_tables(everything)
    check_examples(everything)
    check_forms()
sys.exit(failed)
