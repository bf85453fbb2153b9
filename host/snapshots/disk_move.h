// Gives a disk of a stopped machine another path. The disk keeps its ID, its PCI slot, its UUID,
// its base and its snapshots.
#pragma once

#include <limits.h>

#include "base/error.h"

// `reference` is as for inventory_find(). `to` is the new path, or a directory. If the user has
// moved the file there already, only the records change. `path` returns the new path. Returns 0 or
// -errno with a message.
int disk_move(const char *runtime_dir, const char *reference, const char *to, char path[PATH_MAX],
              struct error *err);
