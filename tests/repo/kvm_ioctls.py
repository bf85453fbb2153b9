#!/usr/bin/env python3
# test: quick
"""A machine's filter allows exactly the ioctls of KVM that the source of a machine's process names. A list from runs would lack
those that only other hosts need, and end their guests."""

import pathlib
import re
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
FOLDERS = ("devices", "vmm", "migrate", "programs/ferry-machine")
# Only /dev/kvm answers these, which a machine closes before its main thread enters the filter.
OF_DEVICE = {"KVM_GET_API_VERSION", "KVM_CREATE_VM", "KVM_GET_MSR_INDEX_LIST", "KVM_GET_MSR_FEATURE_INDEX_LIST",
             "KVM_GET_SUPPORTED_CPUID", "KVM_GET_VCPU_MMAP_SIZE"}


def code_of(path):
    return re.sub(r"//.*", "", path.read_text(encoding="utf-8"))


def check(what, faults):
    print(f"{'not ok' if faults else 'ok'} - {what}", *sorted(faults), sep="\n# ")
    return not faults


def main():
    macros = subprocess.check_output(["gcc", "-E", "-dM", "-"], input="#include <linux/kvm.h>", text=True)
    source = "".join(code_of(path) for folder in FOLDERS for path in (ROOT / folder).rglob("*.[ch]"))
    ioctls = set(re.findall(r"#define (KVM_\w+) +_IO", macros + source))
    named = set(re.findall(r"\bKVM_\w+", source)) & ioctls
    table = re.search(r"kvm_ioctls\[\] = \{(.*?)\}", code_of(ROOT / "base/filter/compile_main.c"), re.S)[1]
    allowed = set(re.findall(r"\w+", table))
    return not all([check("the filter allows each ioctl that the source names", named - OF_DEVICE - allowed),
                    check("and no other", allowed - (named - OF_DEVICE))])


if __name__ == "__main__":
    sys.exit(main())
