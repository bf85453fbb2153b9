"""The time from `virsh start` to the guest's first output, with ferry and with libvirtd and QEMU.

Unlike the other cases, this one uses the system's QEMU, because libvirt doesn't reliably work with a much newer one."""

import os
import shutil
import subprocess
import tempfile
import time

from harness import ANY_GUEST, FERRY, GUEST, KVM, ROOT, Case, Metric, Unavailable, sized, stand_in

SIDE = os.path.join(ROOT, "tests/lib/libvirt_side.sh")
DAEMON_LIMIT = 120  # seconds

# ferry ignores the serial port's path, but this is where it writes the console log anyway.
DOMAIN = """<domain type='{kind}'><name>bench</name><memory unit='MiB'>128</memory>
  <os><type machine='q35'>hvm</type><kernel>{kernel}</kernel><cmdline>test=hello exit=none</cmdline></os>
  {cpu}
  <devices><controller type='usb' model='none'/><serial type='file'><source path='{console}'/></serial></devices>
</domain>"""
HOST_CPU = "<cpu mode='host-passthrough' check='none'><feature policy='disable' name='arch-capabilities'/></cpu>"


def wait_until(condition, what):
    end = time.monotonic() + DAEMON_LIMIT
    while not condition():
        if time.monotonic() > end:
            raise RuntimeError(f"timed out waiting for {what}")
        time.sleep(0.001)


class Server:
    """A libvirt server with one domain, which is started for its first measurement."""

    def __init__(self, is_ferry):
        self.is_ferry, self.process, self.folder = is_ferry, None, None

    def virsh(self, *words):
        return ["virsh", "-q", "-c", f"qemu+unix:///system?socket={self.folder}/run/libvirt/libvirt-sock", *words]

    def start(self):
        if not shutil.which("virsh") or not (self.is_ferry or (shutil.which("libvirtd") and os.geteuid() == 0)):
            raise Unavailable("this case needs virsh, libvirtd and root (scripts/setup bench)")
        self.folder = folder = tempfile.mkdtemp(prefix="ferry-bench-")
        socket = f"{folder}/run/libvirt/libvirt-sock"
        for name in "cache", "bench", "run/libvirt":
            os.makedirs(f"{folder}/{name}", 0o700)
        self.process = subprocess.Popen(
            [FERRY, "libvirt", "serve", "--runtime-dir", folder, "--socket", socket] if self.is_ferry else
            ["env", "-u", "LD_PRELOAD",
             "unshare", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc", SIDE, folder, "bench"],
            stdout=subprocess.DEVNULL)
        wait_until(lambda: os.path.exists(socket), "the server")
        with open(f"{folder}/domain.xml", "w", encoding="utf-8") as file:
            kind, cpu = ("qemu", "") if stand_in.host() and not self.is_ferry else ("kvm", HOST_CPU)
            file.write(DOMAIN.format(kind=kind, cpu=cpu, kernel=GUEST, console=f"{folder}/bench/console.log"))
        subprocess.run(self.virsh("define", file.name), check=True)

    def measure(self):
        if not self.process:
            self.start()
        console, begin = f"{self.folder}/bench/console.log", time.monotonic()
        with subprocess.Popen(self.virsh("start", "bench")) as client:
            wait_until(lambda: client.poll() or (os.path.exists(console) and os.path.getsize(console)), "the guest")
            first_byte = time.monotonic()
        subprocess.run(self.virsh("destroy", "bench"), check=True)
        os.unlink(console)
        idle = time.monotonic()
        subprocess.run(self.virsh("uri"), stdout=subprocess.DEVNULL, check=True)
        return {"first_byte_ms": (first_byte - begin) * 1e3, "virsh_alone_ms": (time.monotonic() - idle) * 1e3}

    def stop(self):
        if self.process:
            self.process.kill()
            self.process.wait()
            shutil.rmtree(self.folder, ignore_errors=True)


def lab_options(_):
    files = [*map(shutil.which, ("virsh", "libvirtd", "unshare", "qemu-system-x86_64")),
             "/usr/share/libvirt/cpu_map", "/etc/passwd", "/etc/group",
             "/usr/lib/x86_64-linux-gnu/libvirt/connection-driver/libvirt_driver_qemu.so",
             "/usr/lib/x86_64-linux-gnu/qemu/accel-tcg-x86_64.so"]
    return [word for path in files if path and os.path.exists(path) for word in ("--file", path)]


SERVERS = {"ferry": Server(True), "libvirtd": Server(False)}
CASES = [
    Case("virsh-start", "Time from virsh start to the test guest's first output (1 vCPU, 128 MiB)",
         [Metric("first_byte_ms", "ms", goal=(0.25, "libvirtd")), Metric("virsh_alone_ms", "ms")],
         {name: server.measure for name, server in SERVERS.items()}, guest=sized(KVM, ANY_GUEST),
         end=lambda: [server.stop() for server in SERVERS.values()], lab_options=lab_options),
]
