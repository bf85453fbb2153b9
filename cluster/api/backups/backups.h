// What the files about a cluster's backups share (docs/internals/backups.md).
//
// Functions return 0, or -errno with the message in call->err. Those that return a new JSON object
// return NULL instead.
#pragma once

#include "cluster/api/methods.h"
#include "cluster/records/backup_records.h"

// ---- repositories.c ----

// Reads the record of a repository that the caller may use.
int backup_repository_find(struct api_call *call, const char *location, struct record *repository);
// The same for the parameter "location", and lets the change rewrite the record. That wakes the
// scheduler, and conflicts with a removal of the repository.
int backup_repository_use(struct api_call *call, struct change *change, struct record *repository);
// Fails if the repository is a tenant's, and the machine is not.
int backup_repository_check_machine(struct api_call *call, const struct record *repository,
                                    const struct machine_record *machine);
// Fails if the tenant has a repository, which a later tenant of that name could read.
int backup_repositories_check_tenant_removal(struct api_call *call, const char *tenant);
// Returns the rows of backup.schedules, by the names of the schedules' records.
json_t *backup_schedules_judge(struct api_call *call);

// ---- secrets.c ----

// Returns the result of backup.secrets. Asks the members if this host doesn't have the secrets.
json_t *backup_secrets_get(struct api_call *call, const struct record *repository);
// Sends them to this host of call->view, if it is a client host.
int backup_secrets_lend(struct api_call *call, const char *host, const struct record *repository);
// Writes such an object to this host's disk, durably.
int backup_secrets_save(struct api_call *call, const char *repository_id, const json_t *secrets);
// Fetches the secrets of all repositories, and deletes those of removed repositories.
// Returns whether this host had any secrets.
bool backup_secrets_follow(struct api_call *call, const struct record_list *repositories);

// ---- jobs.c ----

// Starts a job's worker on this host, and sets call->result. Takes ownership of `request`
// (cluster_backups_run_job()), whose "time_ms" is when the job starts. `input` becomes the worker's
// BACKUP_JOB_INPUT, and may be -1.
int backup_job_start(struct api_call *call, const char *subject, const struct record *repository,
                     json_t *request, int input);
// Asks the host of a running job about it, which records the job's end. call->view must have that
// host. Sets call->result to the answer of backup.job, or to NULL.
int backup_job_check(struct api_call *call, const char *subject,
                     const struct backup_record *backup);
// Records that a scheduled job couldn't start, unless the record has changed since `before`.
void backup_job_record_refusal(struct api_call *call, const char *subject,
                               const struct backup_record *before, const char *repository_id,
                               const char *reason);

// ---- restore.c ----

// Adds the proof of a machine's deletion to the change, if the machine has backups.
int backup_restore_note_deletion(struct api_call *call, const struct machine_entry *entry,
                                 struct change *change);
