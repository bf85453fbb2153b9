"""The command lines that run the same guest, with the same devices, under ferry and QEMU."""

import functools
import os
import platform
import re
import shutil
import subprocess
import time

from harness import FERRY, GUEST, ROOT, Unavailable, output_of, stand_in

QEMU_MAJOR = 10  # the oldest release that is a fair baseline
QEMU_CPU = "host,-arch-capabilities"  # a guest that reads that MSR would be stopped on some KVMs


def ferry(append, memory="128M", options=(), kernel=GUEST):
    return [FERRY, "run", "--kernel", kernel, "--append", f"{append} exit=debug", "--memory", memory, "--debug-exit",
            *options]


def qemu_version(program):
    """Returns a version such as "10.0.2", or "0" if the program doesn't run."""
    found = re.search(r"version ([\d.]+)", output_of(program, "--version"))
    return found[1] if found else "0"


@functools.cache
def qemu_program():
    """Returns $BENCH_QEMU, the system's QEMU if it's recent enough, or else a private copy from Debian's backports."""
    if program := os.environ.get("BENCH_QEMU"):
        return program
    program = shutil.which("qemu-system-x86_64")
    if not program:
        raise Unavailable("QEMU isn't installed (scripts/setup bench)")
    if int(qemu_version(program).split(".")[0]) >= QEMU_MAJOR:
        return program
    suite = f"{platform.freedesktop_os_release().get('VERSION_CODENAME')}-backports"
    package = output_of(os.path.join(ROOT, "scripts/debian-package"), "qemu-system-x86", "--from", suite)
    if not package:
        raise Unavailable(f"cannot download QEMU {QEMU_MAJOR} from {suite}. Set BENCH_QEMU to the QEMU that you want to use")
    return os.path.join(package, "usr/bin/qemu-system-x86_64")


def minimal_qemu_program():
    """Debian also builds QEMU with nothing but the microvm machine, which starts faster."""
    return qemu_program() + "-microvm"


def minimal_qemu(*arguments):
    """Like qemu(), but without PCI or a debug exit, so the caller has to kill the process."""
    if not os.path.exists(minimal_qemu_program()):
        raise Unavailable("this QEMU has no microvm-only build")
    return [minimal_qemu_program(), *qemu(*arguments, devices=())[1:]]


def qemu(machine, append, memory="128M", options=(), kernel=GUEST, devices=("-device", "isa-debug-exit,iobase=0xf4")):
    """QEMU emulates the guest whenever ferry does."""
    processor = ["-accel", "tcg", "-cpu", "max"] if stand_in.host() else ["-accel", "kvm", "-cpu", QEMU_CPU]
    return [qemu_program(), "-no-user-config", "-nodefaults", "-display", "none", "-no-reboot", "-M", machine, *processor,
            "-m", memory, "-serial", "stdio", *devices, "-kernel", kernel, "-append", f"{append} exit=debug", *options]


MICROVM = "microvm,x-option-roms=off,pit=off,pic=off,rtc=off"
# A stock kernel finds its timer by the PIT and its interrupts by the PIC first, and waits for seconds for an RTC that
# isn't there.
MICROVM_LINUX = "microvm,x-option-roms=off,rtc=on"
MICROVM_PCI = MICROVM + ",pcie=on"


def network_holder():
    """A process in a network namespace of its own, which lives as long as that process."""
    if os.geteuid() != 0:
        raise Unavailable("network namespaces require root")
    process = subprocess.Popen(["unshare", "-n", "sleep", "100000"], stdout=subprocess.DEVNULL)
    own = os.readlink("/proc/self/ns/net")
    while os.readlink(f"/proc/{process.pid}/ns/net") == own:
        if process.poll() is not None:
            raise Unavailable("no network namespaces here")
        time.sleep(0.01)
    return process


def inside_network(pid):
    return ["nsenter", "-t", str(pid), "-n"]
