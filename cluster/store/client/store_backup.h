// Reads a member's whole store, and writes it as a backup (cluster/store/state/backup.h).
#pragma once

#include <stdint.h>
#include <stdio.h>

#include "base/error.h"

// Waits until the member at `address` has `revision`, so that the backup has all that was committed
// before. `name` is that of the file, for messages. Returns 0, or -errno with a message.
int store_backup_write(const char *address, uint64_t revision, FILE *file, const char *name,
                       struct error *err);
