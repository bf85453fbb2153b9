#!/usr/bin/env python3
# test: quick
"""Checks the documentation against the code, and prints TAP.

It verifies links, the index, the options and test marks of shell examples, quoted messages and code, the tests that the threat model
cites, and the generated pages. It also lints the vocabulary of the documentation and of C string literals.
"""

import functools
import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
PAGES = sorted([ROOT / "README.md", ROOT / "CONTRIBUTING.md", ROOT / "SECURITY.md", *(ROOT / "docs").rglob("*.md")])
FOR_USERS = [ROOT / "README.md", *sorted((ROOT / "docs/guide").glob("*.md"))]
WIDTH = 105  # of text; tables, links and code may be wider
# What a skipped block needs. The last three are programs that `make check` doesn't install.
SKIP_REASONS = ("internet", "hardware", "person", "ceph", "libguestfs", "libvirtd")
PRODUCT = ("base", "devices", "vmm", "migrate", "host", "cluster", "programs")
# Phrases to avoid, and their replacements. See "Writing" in CONTRIBUTING.md.
VOCABULARY = {
    r"ha(s|ve)(n't)? ended": "stopped, exited, finished or closed",
    r"(?<!graphics\s)(?<!sound\s)(?<!VGA\s)cards?": "NIC, or network interface for a host",
    r"goes on(?=[.,:;]|\Z)": "continues",
    r"at once": "immediately, or at the same time",
    r"can be repeated": "(repeatable)",
    r"listen(s|ing)? at": "listen on",
    r"leave it out": "omit it",
    r"any more": "no longer",
    r"(?<=,\s)also (if|when|while|after)": "even if, even when, even while or even after",
    r"root rights": "root privileges",
    r"say `?--\w+": "pass --OPTION",
    r"switch(es|ed)? off": "power off, shut down or disable",
    r"guests suffer": "the host is overloaded",
    r"enlarg\w+": "grow or resize",
    r"the present": "the current",
    r"behind the colon": "after the colon",
    r"catalogues?": "catalog",
    r"virtualis\w+": "virtualize or virtualization",
}
faults = []


def report(what):
    for fault in faults:
        print(f"# {fault}")
    print(f"{'not ok' if faults else 'ok'} - {what}")
    failed = bool(faults)
    faults.clear()
    return failed


def prose_of(text):
    """Without blocks of code."""
    return re.sub(r"^( *)```.*?^\1```$", "", text, flags=re.M | re.S)


@functools.lru_cache(None)
def anchors_of(page):
    headings = re.findall(r"^#+ (.*)$", prose_of(page.read_text()), re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def check_links():
    for page in PAGES:
        for link in re.findall(r"\]\(([^)\s]+)\)", prose_of(page.read_text())):
            if re.match(r"\w+:", link):
                continue
            path, _, anchor = link.partition("#")
            target = (page.parent / path).resolve() if path else page
            if not target.exists():
                faults.append(f"{page.relative_to(ROOT)}: there is no {link}")
            elif anchor and anchor not in anchors_of(target):
                faults.append(f"{page.relative_to(ROOT)}: {path} has no heading #{anchor}")
    return report("links lead somewhere")


def check_mentions():
    """Comments and messages name pages by their paths."""
    for folder in ROOT.iterdir():
        if folder.name == "build" or folder.name.startswith("."):
            continue
        for path in folder.rglob("*"):
            if path.suffix in (".c", ".h", ".py", ".sh", ".mk", ".1") and "node_modules" not in path.parts:
                for page in set(re.findall(r"docs/(?:guide|internals|reference)/[\w/-]+\.md", path.read_text(errors="replace"))):
                    if not (ROOT / page).exists():
                        faults.append(f"{path.relative_to(ROOT)}: there is no {page}")
    return report("the sources name pages that exist")


def check_index():
    index = (ROOT / "docs/README.md").read_text()
    for page in (ROOT / "docs").rglob("*.md"):
        name = str(page.relative_to(ROOT / "docs"))
        if name != "README.md" and f"]({name})" not in index:
            faults.append(f"docs/README.md: {name} is missing")
    return report("each page is in the index")


def check_width():
    for page in FOR_USERS:
        for number, line in enumerate(prose_of(page.read_text()).splitlines(), 1):
            if len(line) > WIDTH and not re.match(r"\|| *<!--|!\[|`", line):
                faults.append(f"{page.relative_to(ROOT)}: a line has {len(line)} characters: {line[:50]}...")
    return report("lines of the guide are short")


def passages_in(name, text):
    """Yields the offset and text of a document's prose, or of each C string literal that contains a space."""
    if name.endswith((".c", ".h")):
        literal = r'"(?:\\.|[^"\\\n])*"'
        for token in re.finditer(rf"""//.*|'(?:\\.|[^'\\\n])*'|((?:{literal}[\s\\]*)+)""", text):
            joined = "".join(part[1:-1] for part in re.findall(literal, token[1] or ""))
            if " " in joined:
                yield token.start(), joined.replace("\\n", " ")
    else:
        code_or_link = r"^( *)```.*?^\1```$|`(?!--)[^`\n]*`|(`--\w+)[^`\n]*`|\]\([^)\s]*\)|<!--.*?-->"
        yield 0, re.sub(code_or_link, lambda match: match[2] or re.sub(".+", "*", match[0]), text, flags=re.M | re.S)


def vocabulary_faults(name, text):
    """A line that contains "vocabulary: allow" exempts itself and the next line."""
    lines = ["", *text.split("\n")]
    for offset, passage in passages_in(name, text):
        for phrase, replacement in VOCABULARY.items():
            for match in re.finditer(r"\b" + phrase.replace(" ", r"\s+") + r"\b", passage, re.I):
                line = text.count("\n", 0, offset) + passage.count("\n", 0, match.start()) + 1
                if "vocabulary: allow" not in lines[line - 1] + lines[line]:
                    yield f"{name}:{line}: instead of '{' '.join(match[0].split())}', write {replacement}"


def check_vocabulary():
    samples = {
        "a.c": 'f("cards"); // a card\n// vocabulary: allow\nf("a card");\nf("stop at "\n  "once");\n',
        "a.md": "```\na card\n```\nA graphics card, `a card` and a [link](card.md) stop at\nonce.\n",
    }
    for name, text in samples.items():
        if [fault.split(",")[0] for fault in vocabulary_faults(name, text)] != [f"{name}:4: instead of 'at once'"]:
            faults.append(f"the check misreads its sample {name}")
    old_notes = sorted((ROOT / "docs/releases").glob("*.md"), key=lambda page: [*map(int, page.stem.split("."))])[:-1]
    sources = [path for top in PRODUCT for path in (ROOT / top).rglob("*.[ch]") if "node_modules" not in path.parts]
    for path in [*PAGES, *(ROOT / "docs/man").iterdir(), *sources]:
        if path not in old_notes:
            faults.extend(vocabulary_faults(str(path.relative_to(ROOT)), path.read_text()))
    return report("documents and messages use the standard vocabulary")


@functools.lru_cache(None)
def help_of(*command):
    result = subprocess.run([ROOT / "build" / command[0], *command[1:], "--help-all"], capture_output=True, text=True, check=False)
    return result.stdout if result.returncode == 0 else ""


def commands_in(text):
    """Words of each ferry command in blocks of sh and in `code`."""
    blocks = "\n".join(re.findall(r"^ *```sh.*?\n(.*?)^ *```$", text, re.M | re.S)).replace("\\\n", " ")
    for line in [*blocks.splitlines(), *re.findall(r"`([^`\n]+)`", prose_of(text))]:
        for command in re.split(r"[|;&]| -- |\$\(", re.sub(r"(^|\s)#.*|'[^']*'|\"[^\"]*\"", " ", line)):
            words = command.split()
            if words and words[0] in ("ferry", "ferryd"):
                yield words


def check_options():
    for page in FOR_USERS:
        for words in commands_in(page.read_text()):
            options = [word.split("=")[0] for word in words if word.startswith("-")]
            command = words[:1]
            if words[0] == "ferry" and len(words) > 1 and re.match("[a-z]", words[1]):
                command = words[:3] if words[1] in ("cluster", "vm", "image", "net", "disk") and len(words) > 2 else words[:2]
                if command[2:] and command[2] in ("store", "tenant", "token") and re.match("[a-z]", " ".join(words[3:4])):
                    command = words[:4]
                if words[1:3] in (["snapshot", "rm"], ["bench", "compare"]) or words[1] == "backup":
                    command = words[:3]
                if command[1:] in (["vm", "backup"], ["backup", "repository"], ["backup", "schedule"]):
                    command = words[:4]
            text = help_of(*command)
            if not text:
                faults.append(f"{page.relative_to(ROOT)}: there is no `{' '.join(command)}`")
            for option in options if text else []:
                if option not in ("--help", "--help-all", "--version") and not re.search(rf"(^|[\s\[|]){option}\b", text, re.M):
                    faults.append(f"{page.relative_to(ROOT)}: `{' '.join(command)}` has no {option}")
    return report("commands and options are those of --help-all")


def block_faults(name, text, tests):
    """docs/internals/testing.md describes the marks of a block. `tests` has the pages of each world."""
    for language, marks in re.findall(r"^ *```(sh|bash|shell)\b(.*)$", text, re.M):
        marks = dict(mark.partition("=")[::2] for mark in marks.split())
        world = marks.get("in", "containers")
        if language != "sh" or not marks.keys() <= {"on", "in", "type", "enter", "guest", "background", "skip", "by"}:
            yield f"{name}: a block has an unknown language or mark: {language} {' '.join(marks)}"
        elif "skip" in marks:
            if marks["skip"] not in SKIP_REASONS:
                yield f"{name}: a skipped block must name its reason, as in skip=internet. The reasons are {', '.join(SKIP_REASONS)}"
        elif "by" in marks:
            if not Path(marks["by"]).is_file():
                yield f"{name}: there is no test {marks['by']}"
        elif name not in tests.get(world, ()):
            yield f"{name}: no test runs the page's blocks in the world '{world}' (see tests/linux/guide.sh)"


def check_blocks():
    def pages_of(test, tier):
        return re.findall(rf"^# test\S*: {tier} .*-- (\S+)", Path(test).read_text(), re.M)

    tests = {"containers": pages_of("tests/linux/guide.sh", "check"), "lab": pages_of("tests/linux/guide_lab.sh", "soak")}
    wrong = "".join(f"```{head}\n```\n" for head in ("sh", "sh skip", "sh skip=slow", "sh by=none", "bash", "sh skip=person"))
    if len(list(block_faults("page.md", wrong, tests))) != 5:
        faults.append("the check doesn't find blocks that don't run")
    for page in FOR_USERS:
        faults.extend(block_faults(str(page.relative_to(ROOT)), page.read_text(), tests))
    return report("each block of shell commands runs in a test, or says why it can't")


def check_messages():
    text = "".join(path.read_text(errors="replace") for path in ROOT.rglob("*.[ch]")
                   if path.relative_to(ROOT).parts[0] not in ("tests", "build"))
    text = re.sub(r'"\s*\n\s*"', "", text)  # literals over several lines
    page = ROOT / "docs/guide/troubleshooting.md"
    messages = re.findall(r"^`(.*)`\\$", page.read_text(), re.M)
    system = {os.strerror(code) for code in range(1, 133)}
    for message in messages:
        for part in message.split("…"):
            part = part.strip(" ':;,")
            if part not in text and part not in system:
                faults.append(f"{page.relative_to(ROOT)}: no source has the message '{part}'")
    view = (ROOT / "cluster/api/tenant_view.c").read_text()
    for phrase in set(re.findall(r"\bPHRASE_\w+", view)):
        if text.count(phrase) <= view.count(phrase) + 1:  # its definition
            faults.append(f"cluster/api/tenant_view.c: no message uses {phrase}")
    if not messages:
        faults.append("there are none")
    return report(f"{len(messages)} error messages are those of the sources")


def check_examples():
    """Code in CONTRIBUTING.md is that of the sources."""
    sources = "".join(path.read_text(errors="replace") for path in [*(ROOT / "cluster/api").rglob("*.[ch]"), *(ROOT / "programs/ferry").rglob("*.c")])
    examples = re.findall(r"^```c\n(.*?)^```$", (ROOT / "CONTRIBUTING.md").read_text(), re.M | re.S)
    for example in examples:
        if example not in sources:
            faults.append(f"CONTRIBUTING.md: no source has this code: {example.splitlines()[0]}")
    if not examples:
        faults.append("there are none")
    return report("examples for developers are code of the sources")


def check_walks():
    """The functions in the table "Follow a request" are in the files that it names."""
    table = (ROOT / "docs/internals/architecture.md").read_text().split("## Follow a request")[1].split("\n## ")[0]
    places = re.findall(r"((?:`\w+\(\)`(?:, | and )?)+) in `([\w/-]+\.c)`", table)
    for functions, file in places:
        source = (ROOT / file).read_text() if (ROOT / file).exists() else ""
        for function in re.findall(r"\w+(?=\()", functions):
            if not re.search(rf"^\w.*\b{function}\(", source, re.M):
                faults.append(f"docs/internals/architecture.md: {file} has no function {function}()")
    if not places:
        faults.append("there are none")
    return report("the ways through the code lead to its functions")


def promise_faults(text, tests):
    """Each row of a table is a promise, except in the tables that only describe, which are known by their headings."""
    describing = ("| who | is trusted with |", "| helper |", "| mechanism |", "| | cost |")
    for table in re.findall(r"(?:^\|.*\n)+", text, re.M):
        heading, _, *rows = table.splitlines()
        for row in [] if heading.startswith(describing) else rows:
            names = re.findall(r"`([^`]+)`", row.split("|")[-2])
            if not names:
                yield f"a promise names no test: {row[:80]}"
            yield from (f"there is no test {name}" for name in names if name not in tests)


def check_promises():
    tests = set()
    for path in Path("tests").rglob("*.*"):
        if path.suffix == ".c" and path.name.startswith(("test_", "fuzz_")):
            tests |= {str(path), path.stem}
        elif path.suffix in (".sh", ".py") and re.search(r"^# test\S*: (quick|check|soak)", path.read_text(), re.M):
            tests |= {str(path), path.name}
    if len(list(promise_faults("| a | test |\n|---|---|\n| b | |\n| c | `test_none` |\n| d | `layers.py` |\n", tests))) != 2:
        faults.append("the check doesn't find a promise without a test")
    page = Path("docs/reference/threat-model.md")
    faults.extend(f"{page}: {fault}" for fault in promise_faults(page.read_text(), tests))
    return report("each promise of the threat model names a test")


def check_methods():
    for page in "methods", "libvirt":
        printed = subprocess.run([ROOT / f"build/tests/repo/{page}_page"], capture_output=True, text=True, check=True).stdout
        if printed != (ROOT / f"docs/reference/{page}.md").read_text():
            faults.append(f"docs/reference/{page}.md is outdated: `make {page}-page` writes it")
    return report("the pages of methods and procedures are those of their tables")


def check_figures():
    result = subprocess.run([sys.executable, "-B", "tests/performance/publish", "--check"], capture_output=True, text=True, check=False)
    if result.returncode:
        faults.append(result.stderr)
    return report("the pages of benchmarks have the recorded figures")


os.chdir(ROOT)
sys.exit(any([check_links(), check_mentions(), check_index(), check_width(), check_options(), check_blocks(), check_messages(),
              check_examples(), check_walks(), check_promises(), check_methods(), check_figures(), check_vocabulary()]))
