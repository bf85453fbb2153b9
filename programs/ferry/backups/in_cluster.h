// The parts of `ferry backup` for a cluster. Functions return 0, or -errno with a message.
#pragma once

#include "programs/ferry/backups/backups.h"

// For commands that name no machine: sets common->in_cluster if the user has chosen a cluster, or
// if this host belongs to one.
int backups_choose_cluster(const struct subcommand *command, struct common_options *common,
                           struct error *err);
// Makes sure that the cluster has the repository o->location, and sets target->location. On a
// member, this adds an unknown repository, and with `may_create` also creates a missing one.
int backups_cluster_prepare(const struct backup_options *o, bool may_create,
                            struct backup_target *target, struct error *err);
// Appends the locations of the cluster's repositories that the array doesn't have.
int backups_cluster_add_locations(const struct common_options *common, json_t *locations,
                                  struct error *err);
// Sets the secrets of target->location if this host's cluster has them.
void backups_cluster_find_secrets(const struct common_options *common,
                                  struct backup_target *target);

// Backs up a machine, waits for the end, and prints the result.
int backups_cluster_make(const struct backup_options *o, const char *location, const char *name,
                         struct error *err);
// Lists the argument's backups through a remote cluster. The caller owns *list.
int backups_cluster_list(const struct backup_options *o, const char *machine, const char *location,
                         json_t **list, struct error *err);
// Restores the argument's machine, waits until it runs, and prints the result.
int backups_cluster_restore(const struct backup_options *o, struct error *err);

extern const struct subcommand backup_repository_command, backup_schedule_command;
// Writes the UUID of the cluster's machine. Returns NULL if there is none, or else `text`.
const char *backups_cluster_find_uuid(const struct common_options *common, const char *name,
                                      char text[UUID_TEXT_SIZE]);
// Reads the lineage of the cluster's machine. Returns false if there is no such machine.
bool backups_cluster_find_lineage(const struct common_options *common, const char *uuid,
                                  struct machine_lineage *lineage);
// Tells this host's cluster, if there is one, that a backup of the machine is damaged.
void backups_cluster_record_damage(const struct common_options *common, const char *uuid,
                                   const char *location, const char *reason);
