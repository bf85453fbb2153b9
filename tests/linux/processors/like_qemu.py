#!/usr/bin/env python3
# test[amd]: soak lab -- --cpus 1
# test[amd-newest]: soak lab -- --cpus 1 --host-kernel sid,stable-backports
# test[intel]: soak lab limit=1200 -- --vendor intel --model tigerlake
# test[intel-newest]: soak lab limit=1200 -- --vendor intel --model tigerlake --host-kernel sid,stable-backports
"""Compares the processor that a guest starts with under ferry and under QEMU, both with the model `host`: CPUID, XCR0 and
the MSRs. The file `differences` must have a reason for each bit that differs. The arguments are options of the lab."""

import pathlib
import shutil
import subprocess
import sys

# Unlike other guests, the test guest is only offered hypercalls if its model asks for one.
SCRIPT = """ferry run build/guest/testguest.elf --rm --cpu host,+kvm_pv_ipi --cpus 2 --memory 32M --append test=processor
echo next hypervisor
/qemu/qemu -L /qemu -bios qboot.rom -nodefaults -display none -serial stdio -no-reboot -accel kvm -cpu host -smp 2 -m 32 \
    -M q35,smm=off -device isa-debug-exit,iobase=0xf4 -kernel build/guest/testguest.elf -append 'test=processor exit=debug'
exit 0"""
ALL_BITS = (1 << 64) - 1


def run_guests():
    program, data = pathlib.Path("build/linux/qemu"), pathlib.Path("build/linux/qemu-data")
    if not program.exists():
        program, data = shutil.which("qemu-system-x86_64"), pathlib.Path("/usr/share/qemu")
    files = [f"--file={data / name}:/qemu/{name}" for name in ("qboot.rom", "multiboot_dma.bin", "kvmvapic.bin")]
    command = ["scripts/lab", *sys.argv[1:], f"--file={program}:/qemu/qemu", *files, "--", "sh", "-c", SCRIPT]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.split("next hypervisor")


def read_registers(output):
    """{(register, leaf or index of the MSR, subleaf): value}"""
    registers = {}
    for line in output.splitlines():
        kind, *words = line.removeprefix("ferry-guest: ").split() or [""]
        numbers = [int(word, 16) for word in words] if kind in ("cpuid", "msr", "xcr0") else []
        if kind == "cpuid":
            registers |= {(f"e{letter}x", *numbers[:2]): value for letter, value in zip("abcd", numbers[2:])}
        elif kind == "msr":
            registers |= {("msr", index, 0): numbers[2] for index in range(numbers[0], numbers[1] + 1)}
        elif kind == "xcr0":
            registers["xcr0", 0, 0] = numbers[0]
    return registers


def is_within(number, span):
    ends = span.split("-")
    return not span or int(ends[0], 16) <= number <= int(ends[-1], 16)


def explained_bits(register, number, subleaf):
    bits = 0
    for line in pathlib.Path(__file__).with_name("differences").read_text().splitlines():
        if "intel" in sys.argv:
            line = line.removeprefix("intel:")
        if line and not line.startswith(("#", "intel:")):
            registers, where, mask, _reason = line.split(maxsplit=3)
            numbers, _, subleaves = where.partition(".")
            named = register in registers.replace("cpuid", "eax,ebx,ecx,edx").split(",")
            if named and is_within(number, numbers) and is_within(subleaf, subleaves):
                bits |= ALL_BITS if mask == "all" else int(mask, 16)
    return bits


def unexplained(ferry, qemu):
    for key in sorted(ferry.keys() | qemu.keys(), key=lambda key: (key[0] == "msr", *key[1:], key[0])):
        # The guest doesn't print empty leaves. Reading an MSR that is missing is a fault.
        values = [each.get(key, None if key[0] == "msr" else 0) for each in (ferry, qemu)]
        bits = (ALL_BITS if None in values else values[0] ^ values[1]) & ~explained_bits(*key)
        if bits:
            ours, theirs = ("none" if value is None else f"{value:x}" for value in values)
            yield f"{key[0]} {key[1]:x}.{key[2]:x}, bits {bits:x}: ferry has {ours}, QEMU has {theirs}"


def check(name, passed, details):
    print(f"{'ok' if passed else 'not ok'} - {name}")
    if not passed:
        print("".join(f"# {line}\n" for line in details), end="")
        sys.exit(1)


def main():
    found = []
    for name, output in zip(("ferry", "QEMU"), run_guests(), strict=True):
        found.append(read_registers(output))
        check(f"the guest prints its processor under {name}", "result=pass" in output and len(found[-1]) > 200,
              output.splitlines()[-20:])
    differences = list(unexplained(*found))
    check("each difference has a reason", not differences, differences)


if __name__ == "__main__":
    main()
