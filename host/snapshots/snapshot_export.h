// Writes the disks of a named snapshot and the machine's size to an OVA archive, from which other
// hosts start a machine: `ferry run web.ova`. Other systems read it, too. The importer
// (host/images/import.c) treats it like any file of a stranger.
#pragma once

#include "base/error.h"

// `file` appears when it is complete, and replaces only an earlier export. Returns 0 or -errno with
// a message.
int snapshot_export(const char *runtime_dir, const char *machine, const char *snapshot,
                    const char *file, struct error *err);
