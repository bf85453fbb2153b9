// A miniature of Linux's memory, with page tables, a kernel image and its VMCOREINFO note.
#pragma once

#include <linux/kvm.h>

#include "host/dump/vmcoreinfo.h"

#define LINUX_DIRECT_MAP UINT64_C(0xffff9c0000000000)
#define LINUX_STEXT      UINT64_C(0xffffffff9a010000)
#define LINUX_IDT        UINT64_C(0xfffffe0000000000)
#define LINUX_NOTE_TEXT(release)                                                                   \
    "OSRELEASE=" release "\nSYMBOL(_stext)=ffffffff9a010000\nNUMBER(phys_base)=-436207616\n"

enum { // physical addresses
    LINUX_TOP_TABLE = 0x2000,
    LINUX_USER_TABLE = 0x3000, // only maps the IDT, as with page table isolation
    LINUX_IMAGE = 0x10000,
    LINUX_FREED_INIT = 0x11000,
    LINUX_BSS = 0x12000,
    LINUX_VARIABLE = 0x13800,
    LINUX_IMAGE_END = 0x15000,
    LINUX_NOTE = 0x18000,
    LINUX_FREE = 0x1a000,
};

struct linux_memory {
    int fd; // the caller closes it
    struct snapshot_layout layout;
    struct kvm_sregs vcpu;
    uint64_t next_table;
};

struct linux_memory linux_memory_create(uint64_t size, unsigned levels);
void linux_memory_put(const struct linux_memory *memory, uint64_t gpa, uint64_t value);
// Writes a note at `gpa`, its plain text to the next page, and pointers to both at `variable`.
void linux_memory_add_note(const struct linux_memory *memory, uint64_t variable, uint64_t gpa,
                           const char *text);

static inline bool linux_memory_find_note(const struct linux_memory *m, struct vmcoreinfo *info)
{
    const struct saved_registers vcpu = {.sregs = m->vcpu};
    return vmcoreinfo_find(m->fd, &m->layout, &vcpu, info);
}
