// Which host has made a backup, so that all machines of a lost host can be restored.
#pragma once

#include <jansson.h>

#include "host/backups/backup.h"

enum { BACKUP_HOST_SIZE = 64 };

// Writes the "host" for this host's backups: its name, a hyphen and 8 hexadecimal digits, because
// names are often the same. Returns `out`. `runtime_dir` is as for saved_machine_path().
const char *backup_host_label(const char *runtime_dir, char out[BACKUP_HOST_SIZE]);
// Returns a new object with the "name" and "lineage" of each machine that is on this host now, by
// its UUID.
json_t *backup_host_list_machines(const char *runtime_dir);
// Adds a machine to such an object.
void backup_host_note_machine(json_t *machines, const char *name,
                              const struct machine_config *config);

// Returns a new object with the time of each host's last backup in the repository, by its label. A
// backup records this, which proves that it was made after those, whatever the clocks say.
json_t *backup_host_list_seen(struct repository *repository);

// Finds the machines that a host had at its last backup, or at its last one up to `at`, which may
// be NULL. Those that have moved to another host since, or have no backup, are only noted. `host`
// is a label, or the name in it; NULL means the repository's only host. The caller owns *summaries,
// which has the newest backup of each. Returns the number of machines that are left out because
// their host is uncertain, or -errno with a message.
int backup_host_find_machines(const struct backup_target *target, const char *host, const char *at,
                              const struct backup_observer *observer, json_t **summaries,
                              struct error *err);
