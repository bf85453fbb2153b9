"""The first boot of an image-based machine, compared with QEMU on the same image and firmware.

Booting Debian takes minutes in the lab, so the full `image` case takes hours there."""

import json
import os
import shutil
import socket
import struct
import subprocess
import tempfile
import time

import peers
from harness import BUILD, FERRY, FULL_KVM, ROOT, Case, Guest, Metric, memory_of

MAC = "52:54:00:fe:44:01"
LIMIT = 1800  # seconds: the lab takes its time
OVMF = "/usr/share/OVMF/OVMF_%s_4M.fd"
SMALL_DISK = os.path.join(BUILD, "performance/small.img")
LAB_FILES = ["/usr/share/OVMF", "/etc/passwd", *filter(None, map(shutil.which, ("ssh-keygen", "qemu-img")))]
state = {}


def ferry(*arguments):
    done = subprocess.run([FERRY, *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"ferry {' '.join(arguments)}: {done.stderr.strip()}")
    return done.stdout


def script(name, *arguments):
    done = subprocess.run([os.path.join(ROOT, name), *arguments], check=True, stdout=subprocess.PIPE, text=True)
    return done.stdout.strip()


def begin_data():
    state["data"] = os.environ["FERRY_DATA_DIR"] = tempfile.mkdtemp(prefix="ferry-bench-image-")


def end():
    shutil.rmtree(state["data"], ignore_errors=True)
    del os.environ["FERRY_DATA_DIR"]


def boot_files():
    state["image"] = json.loads(ferry("image", "ls", "--format", "json"))[0]["path"]
    return os.path.join(os.path.dirname(state["image"]), "boot-files")


def memory_and_disk(pid, ram, directory):
    """`directory` has the machine's own files: no copy of the image."""
    blocks = sum(os.lstat(os.path.join(directory, name)).st_blocks for name in os.listdir(directory))
    return {"pss_kib": memory_of(pid, ram)[0]["pss"], "disk_kib": blocks // 2}


def memory_and_disk_of_ferry(name, ram):
    pid = next(machine["pid"] for machine in json.loads(ferry("ps", "--format", "json")) if machine["name"] == name)
    return memory_and_disk(pid, ram, os.path.join(state["data"], "machines", name))


def q35(work, ram, serial, options):
    """Prepares the machine's files in `work`, and returns its command."""
    shutil.copy(OVMF % "VARS", f"{work}/vars")
    subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", state["image"], f"{work}/disk", "10G"],
                   check=True)
    return [peers.qemu_program(), "-no-user-config", "-nodefaults", "-display", "none", "-M", "q35", "-accel", "kvm",
            "-cpu", peers.QEMU_CPU, "-m", str(ram >> 20), "-serial", serial,
            "-drive", f"if=pflash,format=raw,readonly=on,file={OVMF % 'CODE'}",
            "-drive", f"if=pflash,format=raw,file={work}/vars",
            "-drive", f"if=virtio,format=qcow2,file={work}/disk", *options]


# ---- Debian ----

DEBIAN_RAM = 1 << 30


def debian_lab(folder):
    """The image doesn't fit into the lab's memory, so it's on a disk. Including its boot files saves a whole boot."""
    disk = os.path.join(folder, "store")
    script("tests/linux/debian_store", disk, "bookworm", "direct", "tests/linux/image_fewer_services")
    return ["--memory", "5G", "--qemu=-drive", f"--qemu=file={disk},format=raw,if=virtio,snapshot=on"]


def run_debian(name, *options):
    ferry("run", "debian:12", "--name", name, "--detach", "--memory", str(DEBIAN_RAM), "--net", f"user,mac={MAC}", *options)


def begin_debian():
    """Starts the first machine, after which ferry reads the image's boot files. Its seed is also QEMU's."""
    begin_data()
    if os.path.exists("/dev/lab"):
        script("tests/linux/debian_host", state["data"])
    else:
        ferry("image", "import", "--quiet", script("scripts/debian-image"), "--name", "debian:12")
    run_debian("first")
    deadline = time.monotonic() + LIMIT
    while not os.path.exists(boot_files()):
        if time.monotonic() > deadline:
            raise RuntimeError("the image's boot files weren't read")
        time.sleep(0.5)
    ferry("kill", "first")


def wait_for_ssh(port):
    """Until the server's greeting, as `ferry run` does: both networks accept connections before the guest does
    (programs/ferry/text/start_phases.c)."""
    begin, was_listening = time.monotonic(), False
    while time.monotonic() < begin + LIMIT:
        try:
            with socket.socket() as connection:  # create_connection() needs a codec that the lab's Python doesn't have
                connection.settimeout(0.2 + (time.monotonic() - begin) / 8)
                connection.connect(("127.0.0.1", port))
                was_listening = True
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                connection.sendall(b"SSH-2.0-bench\r\n")
                if connection.recv(4) == b"SSH-":
                    return time.monotonic_ns()
        except ConnectionRefusedError as error:
            if was_listening:
                raise RuntimeError("the machine stopped before its SSH server responded") from error
        except OSError:
            pass
        time.sleep(0.02)
    raise RuntimeError(f"the SSH server didn't respond within {LIMIT} s")


def debian_on_ferry(*options):
    start = time.monotonic_ns()
    run_debian("machine", "--no-wait", *options)
    try:
        config = ferry("ssh-config", "machine").splitlines()
        port = next(int(line.split()[1]) for line in config if line.split()[0] == "Port")
        seconds = (wait_for_ssh(port) - start) / 1e9
        return {"ssh_s": seconds, **memory_and_disk_of_ferry("machine", DEBIAN_RAM)}
    except RuntimeError as error:
        raise RuntimeError(f"{error}. Its console ends with: {ferry('logs', 'machine')[-2000:]}") from error
    finally:
        ferry("rm", "--force", "machine")


def debian_on_q35():
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    with tempfile.TemporaryDirectory(dir=state["data"]) as work:
        start = time.monotonic_ns()
        guest = Guest(q35(work, DEBIAN_RAM, "null", [
            "-drive", f"if=virtio,format=raw,readonly=on,file={state['data']}/machines/first/seed.iso",
            "-netdev", f"user,id=net,hostfwd=tcp:127.0.0.1:{port}-:22",
            "-device", f"virtio-net-pci,netdev=net,mac={MAC},romfile="]))
        try:
            return {"ssh_s": (wait_for_ssh(port) - start) / 1e9, **memory_and_disk(guest.pid, DEBIAN_RAM, work)}
        finally:
            guest.kill()


# ---- a small disk ----

SMALL_RAM = 256 << 20


def make_small_disk():
    os.makedirs(os.path.dirname(SMALL_DISK), exist_ok=True)
    script("tests/machine/boot/boot_disk", "gpt", SMALL_DISK, "at-once")


def small_lab(_):
    make_small_disk()
    return ["--memory", "4G", "--file", SMALL_DISK, "--file", f"{SMALL_DISK}.boot-files"]


def begin_small():
    begin_data()
    if not os.path.exists("/dev/lab"):
        make_small_disk()
    ferry("image", "import", "--quiet", SMALL_DISK, "--name", "small")
    shutil.copy(f"{SMALL_DISK}.boot-files", boot_files())


def small_on_ferry(*options):
    run = [FERRY, "run", "small", "--name", "machine", "--no-wait", "--memory", str(SMALL_RAM), "--net", "none", *options]
    guest = Guest(["/bin/sh", "-c", f'{" ".join(run)} >/dev/null && exec {FERRY} logs --follow machine'])
    try:
        guest.wait_for(rb"ferry-guest:", LIMIT)
        seconds = (time.monotonic_ns() - guest.start) / 1e9
        return {"init_s": seconds, **memory_and_disk_of_ferry("machine", SMALL_RAM)}
    finally:
        guest.kill()
        ferry("kill", "machine")
        ferry("rm", "machine")


def small_on_q35():
    with tempfile.TemporaryDirectory(dir=state["data"]) as work:
        guest = Guest(q35(work, SMALL_RAM, "stdio", []))
        try:
            guest.wait_for(rb"ferry-guest:", LIMIT)
            return {"init_s": (time.monotonic_ns() - guest.start) / 1e9, **memory_and_disk(guest.pid, SMALL_RAM, work)}
        finally:
            guest.kill()


def with_lab_files(options_of):
    return lambda folder: [*options_of(folder), *(word for path in LAB_FILES for word in ("--file", path))]


def metrics(time_metric):
    return [Metric(time_metric, "s", goal=(0.6, "q35")), Metric("pss_kib", "KiB", goal=3072), Metric("disk_kib", "KiB")]


CASES = [
    Case("image", "Booting a new Debian machine (1 vCPU, 1 GiB) until SSH responds",
         metrics("ssh_s"),
         {"ferry": debian_on_ferry, "by firmware": lambda: debian_on_ferry("--firmware", "uefi"), "q35": debian_on_q35},
         guest=FULL_KVM, rounds=5, begin=begin_debian, end=end, lab_options=with_lab_files(debian_lab)),
    Case("image-kernel", "Booting a small UEFI image (1 vCPU, 256 MiB) until init starts",
         metrics("init_s"),
         {"ferry": small_on_ferry, "by firmware": lambda: small_on_ferry("--firmware", "uefi"), "q35": small_on_q35},
         guest=FULL_KVM, rounds=5, begin=begin_small, end=end, lab_options=with_lab_files(small_lab)),
]
