// Gives a stopped machine raw copies of its qcow2 disks.
#pragma once

#include <jansson.h>

#include "base/error.h"

// Copies each NAME.qcow2 to NAME.img beside it, and then changes the configuration in one step. The
// qcow2 files stay as they are. Appends {"id", "from", "path"} for each disk to the array
// `converted`. Returns 0, or -errno with a message; then no copy is left.
int disk_convert(const char *runtime_dir, const char *name, json_t *converted, struct error *err);
