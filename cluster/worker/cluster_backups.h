// The workers' tasks for backups. In their requests, "target" is the result of backup.secrets.
//
// Functions return 0, or -errno with a message.
#pragma once

#include <jansson.h>

#include "host/backups/backup_target.h"

// Descriptors of a job's process. The report is a locked file with a JSON object, which other bytes
// may follow: {"progress"} while the job runs, and {"failure", "result"} at its end.
enum { BACKUP_JOB_REPORT = 3, BACKUP_JOB_INPUT };

// The task "backup". `request` has "target", "subject", "runtime_dir", and one of:
//
//   machine   as for cluster_snapshots_ask(), with its "name", the "options" of vm.backup.create,
//             and "extra" for its restore
//   rules     removes old backups: what to keep, by UUID
//   neither   stores BACKUP_JOB_INPUT as the cluster's records
int cluster_backups_run_job(json_t *request, struct error *err);
// The task "read-backups", for the first of the "names" that has backups, or without names for all.
// The result is their list, or with "open" the {"summary", "files", "record"} of the one "at" a
// time.
int cluster_backups_read(json_t *request, json_t **result, struct error *err);

// Reads a result of backup.secrets.
int cluster_backups_take_target(const json_t *secrets, struct backup_target *target,
                                struct error *err);
// Gets a repository's secrets from the ferryd with this runtime directory.
int cluster_backups_ask_target(const char *runtime_dir, const char *location,
                               struct backup_target *target, struct error *err);
