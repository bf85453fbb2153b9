// Writes a named snapshot without its memory to an OVA archive, from which other hosts make the
// same machine: `ferry run web.ova`. The importer treats the archive as untrusted input.
#pragma once

#include "vmm/config/machine_config.h"

enum { SNAPSHOT_OMITTED_SIZE = 380 };

// `file` appears when it is complete, and replaces only an earlier export. `omitted` receives a
// human-readable list of what the archive is missing, or "". Returns 0 or -errno with a message.
int snapshot_export(const char *runtime_dir, const char *machine, const char *snapshot,
                    const char *file, char omitted[SNAPSHOT_OMITTED_SIZE], struct error *err);
