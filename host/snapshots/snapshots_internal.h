// What snapshots.c offers to snapshot_restore.c. Functions with `err` fail with a message.
#pragma once

#include "host/snapshots/snapshots.h"

// `file` may be NULL.
int snapshots_path(const struct snapshot_home *home, const char *file, char *out,
                   struct error *err);
// Reads a record by its path. Returns NULL with a message if that fails.
json_t *snapshots_read_record(const char *path, struct error *err);
int snapshots_refuse_unknown(const char *machine, const char *name, struct error *err);
int snapshots_open(const struct snapshot_home *home, bool create, struct error *err);
// Only one command works on the snapshots of a machine at a time.
int snapshots_lock(const struct snapshot_home *home, struct error *err);
// The caller keeps merges away.
int snapshots_extract(int snapshots, const char *name, const char *path, const char *to,
                      const struct timespec *changed, struct error *err);
