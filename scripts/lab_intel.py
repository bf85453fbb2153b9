"""The Intel host of scripts/lab: Bochs, which emulates VMX with EPT.

Bochs has no virtio, and every instruction is expensive. So the kernel is unpacked here, and put into RAM together with
the image. The command's output comes through the second serial port, its status through the kernel's console, and
collected files through a disk.
"""

import os
import pathlib
import re
import struct
import subprocess
import sys
import tempfile
import time

SCRIPTS = pathlib.Path(__file__).resolve().parent
MODELS = {
    "haswell": "corei7_haswell_4770",
    "skylake": "corei7_skylake_x",
    "icelake": "corei7_icelake_u",
    "tigerlake": "tigerlake",
}
MIB = 1 << 20
RAM = 2048 * MIB
START_INFO, IMAGE = 8 * MIB, 128 * MIB  # addresses
CYLINDERS = 2000

# Most of these save instructions.
KERNEL_ARGUMENTS = (
    "panic=0 idle=halt nmi_watchdog=0 clocksource=tsc init_on_alloc=0"
    " rootfstype=tmpfs initcall_blacklist=ftrace_check_for_weak_functions,tracer_init_tracefs,trace_eval_init"
)

# Enters protected mode, and jumps to the kernel's PVH entry.
BOOT_SECTOR = """.code16
    cli; xor %ax, %ax; mov %ax, %ds
    in $0x92, %al; or $2, %al; out %al, $0x92
    lgdt table; mov %cr0, %eax; or $1, %al; mov %eax, %cr0; ljmp $8, $wide
.code32
wide: mov $16, %ax; mov %ax, %ds; mov %ax, %es; mov %ax, %ss
    mov ${start_info}, %ebx; mov ${entry}, %eax; jmp *%eax
gdt: .quad 0, 0x00cf9b000000ffff, 0x00cf93000000ffff
table: .word 23; .long gdt
.org 510; .word 0xaa55
"""


def script_output(name, *arguments):
    return subprocess.run([SCRIPTS / name, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def unpacked(kernel):
    """The path of the ELF file in a kernel's vmlinuz. Unpacking it in Bochs would take longer than the rest of a boot."""
    path = kernel / "vmlinux"
    if not path.exists():
        image = (kernel / "vmlinuz").read_bytes()
        offset, length = struct.unpack_from("<II", image, 0x248)
        start = (image[0x1F1] + 1) * 512 + offset
        packed = image[start : start + length - 4]  # the unpacked size follows
        program = {b"\x02\x21": "lz4", b"\x28\xb5": "zstd", b"\xfd7": "xz"}[packed[:2]]
        work = path.with_name(f".vmlinux-{os.getpid()}")
        work.write_bytes(subprocess.run([program, "-dc"], input=packed, stdout=subprocess.PIPE, check=True).stdout)
        work.rename(path)
    return path


def pvh_entry(notes):
    while notes:
        name_size, value_size, kind = struct.unpack_from("<III", notes)
        value = 12 + (name_size + 3 & ~3)
        if kind == 18 and notes[12:15] == b"Xen":
            return struct.unpack_from("<I", notes, value)[0]
        notes = notes[value + (value_size + 3 & ~3) :]
    return None


def write_kernel(path, elf):
    """Writes the kernel as it lies in RAM. Returns its address and its entry."""
    load, note = 1, 4
    table, count = struct.unpack_from("<Q", elf, 32)[0], struct.unpack_from("<H", elf, 56)[0]
    segments = [struct.unpack_from("<I4xQ8xQQ", elf, table + 56 * i) for i in range(count)]
    base, entry = min(address for kind, _, address, _ in segments if kind == load), None
    with open(path, "wb") as out:
        for kind, offset, address, size in segments:
            if kind == load:
                out.seek(address - base)
                out.write(elf[offset : offset + size])
            elif kind == note:
                entry = entry or pvh_entry(elf[offset : offset + size])
    return base, entry


def start_info(image_size, arguments):
    """PVH's hvm_start_info, followed by its list of modules, the memory map and the command line."""
    ranges = [(0, 0x9F000, 1), (0x9F000, 0x61000, 2), (MIB, RAM - 2 * MIB, 1), (RAM - MIB, MIB, 3)]
    modules, memory_map, line = START_INFO + 64, START_INFO + 128, START_INFO + 512
    page = struct.pack("<IIIIQQQQI", 0x336EC578, 1, 0, 1, modules, line, 0, memory_map, len(ranges)).ljust(64, b"\0")
    page += struct.pack("<QQ", IMAGE, image_size).ljust(64, b"\0")
    page += b"".join(struct.pack("<QQI4x", *each) for each in ranges)
    return page.ljust(512, b"\0") + arguments.encode() + b"\0"


def write_disks(work, entry):
    source = BOOT_SECTOR.format(start_info=START_INFO, entry=entry)
    subprocess.run("as --32 -o boot.o".split(), input=source.encode(), cwd=work, check=True)
    subprocess.run("ld -m elf_i386 -e 0x7c00 -Ttext 0x7c00 --oformat binary -o floppy boot.o".split(), cwd=work, check=True)
    os.truncate(work / "floppy", 1440 * 1024)
    with open(work / "disk", "wb") as disk:
        disk.truncate(CYLINDERS * 16 * 63 * 512)


def write_configuration(work, options, kernel_address):
    # IA32_MISC_ENABLE with fast strings, as real firmware leaves it. Bochs would read 0.
    (work / "msrs").write_text("0x1a0 0 00000000 00001801 00000000 00000000 00000000 00000000\n")
    (work / "bochsrc").write_text(f"""display_library: nogui
memory: guest={RAM // MIB}, host={RAM // MIB}
cpu: model={MODELS[options.model]}, ips={options.tsc_khz * 1000}, reset_on_triple_fault=0, ignore_bad_msrs=1, msrs="msrs"
clock: sync=none, time0=utc
romimage: file="{script_output("debian-package", "bochsbios")}/usr/share/bochs/BIOS-bochs-latest", options=fastboot
vgaromimage: file="{script_output("debian-package", "vgabios")}/usr/share/vgabios/vgabios.bin"
vga: update_freq=1, realtime=0
pci: enabled=1, chipset=i440fx
optramimage1: file=info, address={START_INFO:#x}
optramimage2: file=kernel, address={kernel_address:#x}
optramimage3: file=image, address={IMAGE:#x}
floppya: 1_44=floppy, status=inserted
ata0-master: type=disk, path=disk, mode=flat, cylinders={CYLINDERS}, heads=16, spt=63
boot: floppy
com1: enabled=1, mode=file, dev=console
com2: enabled=1, mode=file, dev=output
speaker: enabled=0
panic: action=fatal
error: action=ignore
info: action=ignore
""")


def cpu_seconds(process):
    """The limit of a boot counts these, so that a busy computer only makes the lab slower."""
    with open(f"/proc/{process.pid}/stat") as file:
        user, system = file.read().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def follow(bochs, work, options, boot_limit):
    """Passes the command's output on, and returns its status."""
    started, console = time.monotonic(), ""
    with open(work / "output", "rb") as output, open(work / "console", encoding="utf-8", errors="replace") as kernel:
        while True:
            time.sleep(0.2)
            exited, news, elapsed = bochs.poll() is not None, kernel.read(), time.monotonic() - started
            console += news
            if options.verbose:
                sys.stderr.write(news)
            sys.stdout.buffer.write(output.read())
            sys.stdout.flush()
            if status := re.search(r"lab: status (\d+)\s", console):
                return int(status.group(1))
            if options.timeout and elapsed > options.timeout:
                raise TimeoutError(f"timed out after {options.timeout} s (--timeout)")
            if exited or "end Kernel panic" in console or ("lab: ready" not in console and cpu_seconds(bochs) > boot_limit):
                tail = console.splitlines()[-60:] + (work / "messages").read_text(errors="replace").splitlines()[-6:]
                raise ChildProcessError("\nlab: lab1 console: ".join(["lab1 died. Last console output:", *tail]))


def run(options, kernel, arguments, write_image, boot_limit):
    """Boots the image that write_image(file) writes. Returns the command's status; raises TimeoutError after --timeout,
    and ChildProcessError if the host dies."""
    command = ["setpriv", "--pdeathsig", "KILL", script_output("bochs"), "-q", "-f", "bochsrc"]
    arguments = f"{arguments.replace('ttyS0', 'ttyS0,115200')} {KERNEL_ARGUMENTS} {options.append}"
    with tempfile.TemporaryDirectory(prefix="ferry-lab-") as directory:
        work = pathlib.Path(directory)
        with open(work / "image", "wb") as out:
            write_image(out)
            (work / "info").write_bytes(start_info(out.tell(), arguments))
        address, entry = write_kernel(work / "kernel", unpacked(kernel).read_bytes())
        write_disks(work, entry)
        write_configuration(work, options, address)
        for name in ("console", "output"):
            (work / name).touch()
        with open(work / "messages", "wb") as log:
            bochs = subprocess.Popen(command, cwd=work, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            status = follow(bochs, work, options, boot_limit)
        finally:
            bochs.kill()
            bochs.wait()
        if options.collect:
            subprocess.run(["tar", "-x", "--no-same-owner", "-f", work / "disk", "-C", SCRIPTS.parent], check=True)
        return status
