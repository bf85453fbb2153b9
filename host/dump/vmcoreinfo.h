// Finds Linux's VMCOREINFO note in saved memory. Debuggers need the note to locate a kernel that
// uses KASLR (Documentation/admin-guide/kdump/vmcoreinfo.rst).
//
// Any guest process can fill memory with lookalikes, so the search follows the kernel's own pointer
// to the note instead of scanning for it (docs/internals/snapshots.md, "Memory dumps").
#pragma once

#include "migrate/snapshot/snapshot_format.h"
#include "vmm/cpu/saved_registers.h"

struct vmcoreinfo {
    char text[GUEST_PAGE_SIZE + 1]; // lines of KEY=VALUE
    uint64_t direct_map;            // the virtual address of physical address 0
    // The kernel's code and data, including its top-level page table. They lie within one region.
    uint64_t image_address, image_gpa, image_size;
    unsigned image_region;
};

// Searches the snapshot `fd` through one vCPU's page tables, with a bounded number of reads. Memory
// and registers may be hostile. Returns whether it found the note, and otherwise zeroes *info.
bool vmcoreinfo_find(int fd, const struct snapshot_layout *layout,
                     const struct saved_registers *vcpu, struct vmcoreinfo *info);
