"""Adds each element, attribute and keyword of libvirt's RELAX NG schemas to documents that work, one at a time.

Usage: libvirt_schemas.py DIRECTORY. The directory has the file `disk`, and is the pool `images` of a server with the domain `web`.

Each addition must be refused, or be named as changed or dropped, or be in libvirt_accepted.txt. That file thus says what ferry carries
out, or does anyway. Only domains and networks have a report, so for the other documents the file also has what is dropped.
"""

import collections
import copy
import fnmatch
import json
import pathlib
import subprocess
import sys
import tempfile
import xml.etree.ElementTree as tree

import libvirt

SCHEMAS = pathlib.Path("/usr/share/libvirt/schemas")
WORK = sys.argv[1]
DEVICES = [
    f"<disk type='file'><driver type='raw'/><source file='{WORK}/disk'/><target dev='vda'/></disk>",
    "<interface type='network'><source network='default'/><filterref filter='clean-traffic'/></interface>",
    "<interface type='direct'><source dev='lo' mode='bridge'/></interface>",
    f"<filesystem><driver type='virtiofs'/><source dir='{WORK}'/><target dir='tag'/></filesystem>",
    "<channel type='unix'><target name='org.qemu.guest_agent.0'/></channel>",
    "<graphics type='vnc'/>",
]


def domain(inside):
    return f"<domain><name>n</name><memory>65536</memory>{inside}</domain>"


# The schema, a document, and the path below which nodes are added.
DOCUMENTS = [
    ("domain", domain(""), "domain"),
    ("domain", domain("<os firmware='efi'><type>hvm</type><loader>/OVMF.fd</loader><nvram/></os>"), "domain/os"),
    ("domain", domain("<sysinfo type='smbios'/>"), "domain/sysinfo"),
    *(("domain", domain(f"<devices>{device}</devices>"), f"domain/devices/{tree.XML(device).tag}") for device in DEVICES),
    ("network", "<network><name>n</name><ip address='10.5.0.1' prefix='24'><dhcp><range start='10.5.0.2' end='10.5.0.9'/>"
                "<host mac='52:54:00:00:00:01' ip='10.5.0.20'/></dhcp></ip></network>", "network"),
    ("storagevol", "<volume><name>v</name><capacity>512</capacity></volume>", "volume"),
    ("storagepool", f"<pool type='dir'><name>p</name><target><path>{WORK}/p</path></target></pool>", "pool"),
    ("domainsnapshot", "<domainsnapshot><disks><disk name='vda'/></disks></domainsnapshot>", "domainsnapshot"),
]


def kind(pattern):
    return pattern.tag.split("}")[1]


class Schema:
    def __init__(self, name):
        self.definitions = collections.defaultdict(list)
        self.start = []
        self.read(f"{name}.rng")

    def read(self, file):
        for pattern in tree.parse(SCHEMAS / file).iter():
            if kind(pattern) == "include":
                self.read(pattern.get("href"))
            elif kind(pattern) == "define":
                self.definitions[pattern.get("name")].append(pattern)
            elif kind(pattern) == "start":
                self.start.append(pattern)

    def members(self, patterns):
        """Returns the patterns of the children and attributes by their names, and the keywords that the text may be."""
        children, keywords, seen = collections.defaultdict(list), set(), set()
        pending = [inner for pattern in patterns for inner in pattern]
        while pending:
            pattern = pending.pop()
            if kind(pattern) in ("element", "attribute"):
                children["@" * (kind(pattern) == "attribute") + pattern.get("name", "any")].append(pattern)
            elif kind(pattern) == "value":
                keywords.add(pattern.text or "")
            elif kind(pattern) == "ref" and pattern.get("name") not in seen:
                seen.add(pattern.get("name"))
                pending += self.definitions[pattern.get("name")]
            else:
                pending += pattern
        return children, keywords


def add(document, path, value):
    """Returns a copy of the document that has the node. The value None leaves an existing node as it is."""
    node = document = copy.deepcopy(document)
    for name in path.split("/")[1:]:
        if name[0] == "@":
            node.set(name[1:], node.get(name[1:], "7") if value is None else value)
            return document
        node = node.find(name) if node.find(name) is not None else tree.SubElement(node, name)
    node.text = value or node.text
    return document


def check(documents):
    """Returns for each document whether ferry accepts it, and what ferry says about it."""
    if not documents:
        return []
    with tempfile.TemporaryDirectory(dir=WORK) as directory:
        for number, document in enumerate(documents):
            pathlib.Path(f"{directory}/{number}.xml").write_bytes(tree.tostring(document))
        output = subprocess.run(["ferry", "libvirt", "check", directory, "--format", "json"], stdout=subprocess.PIPE, check=False).stdout
    reports = sorted(json.loads(output), key=lambda report: int(pathlib.Path(report["file"]).stem))
    return [(not report["refused"], report["changed"] + report["dropped"]) for report in reports]


def create(documents):
    """The same for the documents that only a server reads."""
    host = libvirt.open()
    actions = {"volume": lambda text: host.storagePoolLookupByName("images").createXML(text).delete(),
               "pool": lambda text: host.storagePoolDefineXML(text).undefine(),
               "domainsnapshot": lambda text: host.lookupByName("web").snapshotCreateXML(text).delete()}
    for document in documents:
        try:
            actions[document.tag](tree.tostring(document, encoding="unicode"))
            yield True, []
        except libvirt.libvirtError:
            yield False, []


def explore(schema, text, top, listed):
    """Yields each addition that ferry accepts without a word, as PATH or PATH=KEYWORD. Enters no element that ferry has named."""
    base = tree.XML(text)
    judge = check if base.tag in ("domain", "network") else create
    [(works, said)] = judge([base])
    assert works, text
    patterns = schema.start
    for name in top.split("/"):
        patterns = schema.members(patterns)[0][name]
    level = [(top, patterns)]
    while level:
        cases = [(f"{path}/{name}", inner, value) for path, outer in level for name, inner in sorted(schema.members(outer)[0].items())
                 for value in sorted(schema.members(inner)[1]) or [None]]
        level = {}
        for (path, inner, value), result in zip(cases, judge([add(base, path, value) for path, _, value in cases]), strict=True):
            if result == (True, said):
                yield path if value is None else f"{path}={value}"
                if f"{path}/*" not in listed and path.count("/backingStore") < 2:
                    level[path] = inner
        level = list(level.items())


def main():
    libvirt.registerErrorHandler(lambda *_: None, None)
    listed = []
    for line in pathlib.Path(__file__).with_name("libvirt_accepted.txt").read_text().splitlines():
        if line and line[0] != "#":
            parent, *names = line.split()
            listed += [f"{parent}/{name}" for name in names]
    schemas = {name: Schema(name) for name, _, _ in DOCUMENTS}
    silent = {addition for name, text, top in DOCUMENTS for addition in explore(schemas[name], text, top, listed)}
    unlisted = sorted(addition for addition in silent if not any(fnmatch.fnmatchcase(addition, pattern) for pattern in listed))
    print(*unlisted, sep="\n")
    return bool(unlisted) or "domain/devices/disk/driver/@cache=none" not in silent


sys.exit(main())
