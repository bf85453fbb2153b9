// Functions of snapshots.c for the other files of this directory. Functions with `err` fail with a
// message.
#pragma once

#include "host/snapshots/snapshot_layers.h"
#include "host/snapshots/snapshots.h"

// `file` may be NULL.
int snapshots_path(const struct snapshot_home *home, const char *file, char *out,
                   struct error *err);
// Reads a record by its path. Returns NULL with a message if that fails.
json_t *snapshots_read_record(const struct snapshot_home *home, const char *path,
                              struct error *err);
// Notes the data directory in a new record, so that its paths can be corrected if that directory is
// moved (host/disks/relocation.h).
void snapshots_note_root(const struct snapshot_home *home, json_t *record);
int snapshots_refuse_unknown(const char *machine, const char *name, struct error *err);
int snapshots_open(const struct snapshot_home *home, bool create, struct error *err);
// Only one command works on the snapshots of a machine at a time.
int snapshots_lock(const struct snapshot_home *home, struct error *err);
// Starts a janitor (base/process/janitor.h) that runs snapshot_prune(), and returns its handle.
int snapshots_start_janitor(const struct snapshot_home *home);

#define RESTORING "restoring"
#define STAGING   RESTORING ".partial"
// Replaces `config`, which may be {0}, with the machine's current configuration.
int snapshots_read_config(const struct snapshot_home *home, struct machine_config *config,
                          struct error *err);
// Writes the contents to a new file durably, and sets its modification time to `changed_ns` unless
// that is 0.
int snapshots_write_file(struct snapshot_layers *from, const char *to, uint64_t changed_ns,
                         struct error *err);

// Returns the path of the marker's file `index`, and writes the path of its staged copy to `copy`.
const char *snapshot_restore_file_at(const struct snapshot_restore *restore, size_t index,
                                     char copy[PATH_MAX]);
// Removes the links by which a trial start finds staged overlays.
void snapshot_restore_remove_links(const struct snapshot_home *home);
