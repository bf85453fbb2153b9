// Converts a snapshot to a sparse ELF core, laid out like Linux's /proc/vmcore: the registers of
// each vCPU, the VMCOREINFO note, and segments for the kernel image and for each RAM region.
#pragma once

#include "migrate/snapshot/snapshot.h"

// Writes the core to the empty file `out`. `is_temporary` frees the snapshot's disk space along the
// way. Returns 1 if the core has a VMCOREINFO note, 0 if it doesn't, or -errno with a message.
int core_file_write(const struct snapshot_contents *source, bool is_temporary, int out,
                    struct error *err);
