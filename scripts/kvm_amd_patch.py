"""Changes kvm-amd.ko so that it works on the SVM that QEMU's TCG emulates. For the lab only.

Two faults of QEMU (seen with 7.2, 10.0 and 11.1) end a lab host or its guests:

- QEMU aborts when a guest's guest writes CR8 while an interrupt is pending. UEFI firmware does that. KVM intercepts
  CR8 from the start and stops only when svm_update_cr8_intercept() decides it: without that function QEMU never sees
  such a write.
- QEMU clears only the valid bit of an exit's EXITINTINFO and leaves the type of an older event there. Since Linux 6.14
  svm_check_emulate_instruction() believes the type alone and ends the guest at its first access to a device. The
  function checks for cases that only encrypted guests know, so that the lab can do without it.
"""

import struct

# The functions that are to return immediately, with the code that does it.
RET = b"\xc3"
RETURN_0 = b"\x31\xc0\xc3"  # xor %eax, %eax; ret
ALREADY_0 = b"\x31\xc0\xe9"  # the same, but by the kernel's own return, whose place the kernel knows
PATCHES = {"svm_update_cr8_intercept": RET, "svm_check_emulate_instruction": RETURN_0}

ENDBR64 = b"\xf3\x0f\x1e\xfa"
SECTION = struct.Struct("<IIQQQQIIQQ")  # name, type, flags, address, offset, size, link, info, alignment, entry size
SYMBOL = struct.Struct("<IBBHQQ")  # name, info, other, section, value, size
SYMBOL_TABLE, RELOCATIONS = 2, 4  # types of sections
SIGNATURE_MARK = b"~Module signature appended~\n"


def function_body(module, start):
    """Where the function's own code begins: behind its landing pad and the call that the tracer uses."""
    if module.startswith(ENDBR64, start):
        start += len(ENDBR64)
    if module.startswith(b"\xe8", start):
        start += 5
    return start


def patch(module):
    """The module (an x86-64 ELF object) with PATCHES applied. ValueError when that can't be done."""
    (headers,) = struct.unpack_from("<Q", module, 0x28)
    size, count = struct.unpack_from("<HH", module, 0x3A)
    sections = [SECTION.unpack_from(module, headers + size * i) for i in range(count)]
    symbols = next(section for section in sections if section[1] == SYMBOL_TABLE)
    names = sections[symbols[6]][4]
    relocated = {  # (section, offset in it) of what the kernel fills in when it loads the module
        (section[7], struct.unpack_from("<Q", module, at)[0])
        for section in sections
        if section[1] == RELOCATIONS
        for at in range(section[4], section[4] + section[5], 24)
    }
    patched = bytearray(module)
    done = set()
    for name, _, _, section, value, _ in SYMBOL.iter_unpack(module[symbols[4] : symbols[4] + symbols[5]]):
        name = module[names + name : module.index(b"\0", names + name)].decode()
        code = PATCHES.get(name)
        if not code:
            continue
        offset = function_body(module, sections[section][4] + value) - sections[section][4]
        if module.startswith(ALREADY_0, sections[section][4] + offset):
            continue
        if any((section, offset + i) in relocated for i in range(-3, len(code))):
            raise ValueError(f"the first instructions of {name} contain relocations")
        start = sections[section][4] + offset
        patched[start : start + len(code)] = code
        done.add(name)
    if "svm_update_cr8_intercept" not in done:  # the other one is new
        raise ValueError("function svm_update_cr8_intercept not found")
    # The signature is no longer right. A module without its mark counts as one that isn't signed.
    return bytes(patched).removesuffix(SIGNATURE_MARK)
