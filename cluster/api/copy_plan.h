// Describes a machine whose files are copies: a clone, or a machine from a backup
// (cluster/worker/cluster_copy.h). Functions return 0, or -errno with a message.
#pragma once

#include "cluster/records/records.h"
#include "cluster/worker/cluster_copy.h"
#include "cluster/worker/cluster_machine.h"
#include "host/machines/machine_configs.h"

struct copy_plan {
    struct machine_config config;
    json_t *image, *copy; // `copy` belongs to `image`
    unsigned writable;    // the writable disks that have been added
};
#define auto_copy_plan __attribute__((cleanup(copy_plan_free)))

// Starts with a configuration's settings, and takes the name and the login from `image`, which may
// be NULL or hostile. Free the plan even after a failure.
int copy_plan_begin(struct copy_plan *plan, const struct machine_config *config,
                    const json_t *image, struct error *err);
void copy_plan_free(struct copy_plan *plan);
// Chooses the directory for the files. `pool` and `hosts` are as in struct cluster_machine.
int copy_plan_choose_directory(struct copy_plan *plan, const char *name, const char *pool,
                               const json_t *hosts, struct error *err);
// Lets *path, a member of plan->config, name a new file in that directory. Takes ownership of
// `source`, which is {"path"} or {"file"}, or NULL if the file isn't copied.
int copy_plan_add_file(struct copy_plan *plan, char **path, const char *name, json_t *source,
                       struct error *err);
// The same for a disk of `size` bytes.
int copy_plan_add_disk(struct copy_plan *plan, struct disk_config *disk, uint64_t size,
                       json_t *source, struct error *err);
// Gives the machine a new UUID and new addresses, and a new seed in place of `seed`, which may be
// NULL. Adds a sentence to `notes` for each setting that is lost.
int copy_plan_renew(struct copy_plan *plan, const char *name, struct disk_config *seed,
                    json_t *notes, struct error *err);
// Sets the record's sizes, and its configuration, which the caller frees.
int copy_plan_finish(const struct copy_plan *plan, struct machine_record *machine,
                     struct error *err);

// Whether the file is in the directory that the cluster has made for the machine with this
// configuration, so that it is deleted with that machine. `path` may be NULL.
bool copy_plan_is_own_file(const struct machine_config *config, const char *path);
// Makes the two configurations of a machine that is cloned or backed up.
int copy_plan_describe_original(struct machine_configs *configs,
                                const struct machine_record *machine, struct error *err);
