"""An ordinary Debian as a host of the lab (scripts/lab --debian).

scripts/debian-host makes the disk. The lab's usual image boots, and guest/linux/lab-debian starts the disk's systemd.
QEMU keeps the changes to the disk in a temporary file, so they survive a reboot of the host, but not the lab.
"""

import os
import pathlib
import platform
import subprocess
import tempfile

ROOT = pathlib.Path(__file__).resolve().parent.parent
INSTALLED = "/lab/installed"  # is copied to the disk before the first boot
STAGED = "/lab/files"  # is copied to the disk after each boot, which empties /tmp


def own_suite():
    release = platform.freedesktop_os_release()
    return release.get("VERSION_CODENAME", "bookworm") if release["ID"] == "debian" else "bookworm"


def prepare(options):
    """Makes the disk if it isn't cached, and adds what the host needs to the options."""
    disk = subprocess.run([ROOT / "scripts/debian-host", options.debian], check=True, stdout=subprocess.PIPE, text=True)
    path = disk.stdout.strip().replace(",", ",,")
    options.qemu += ["-drive", f"file={path},format=raw,if=virtio,snapshot=on", "-action", "reboot=reset"]
    # AppArmor reports its denials by audit. A panic must not look like a reboot.
    options.append = f"audit=1 panic=0 net.ifnames=0 systemd.show_status=yes {options.append}"
    if options.debian != own_suite() and not options.host_kernel:
        options.host_kernel = options.debian


def staged(name):
    """Where the image has a file that the host will see as `name`. The host mounts the checkout from the image."""
    return name if pathlib.Path(name).is_relative_to(ROOT) else STAGED + name


def write_installation(cpio, options):
    """Adds what `make install` installs, as it is built now."""
    with tempfile.TemporaryDirectory(prefix="ferry-lab-") as folder:
        command = ["make", "-s", "-C", ROOT, "-o", "all", "install", f"FLAVOUR={options.flavour}", "PREFIX=/usr"]
        subprocess.run([*command, f"DESTDIR={folder}"], check=True, env=dict(os.environ, MAKEFLAGS=""))
        if not options.debug_info:
            programs = [*pathlib.Path(folder).glob("usr/bin/*"), *pathlib.Path(folder).glob("usr/libexec/ferry/ferry-*")]
            subprocess.run(["strip", "--strip-debug", *filter(pathlib.Path.is_file, programs)], check=True)
        cpio.copy(folder, INSTALLED)
    cpio.link(f"{INSTALLED}/etc/systemd/system/multi-user.target.wants/ferry-machines.service",
              "/usr/lib/systemd/system/ferry-machines.service")
