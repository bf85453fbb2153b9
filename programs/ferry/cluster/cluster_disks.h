// The commands of `ferry disk` with --cluster. `host` and `only` are the value of --host, or NULL
// for all hosts. A host that doesn't answer is reported, and the others are still asked.
#pragma once

#include <jansson.h>

#include "host/images/prune_list.h"
#include "programs/ferry/options.h"

struct cluster_disks {
    json_t *disks;    // as from disk.list, each with its "host". Those of shared pools appear once
    json_t *problems; // of hosts and pools: "name" and "problem"
};
void cluster_disks_free(struct cluster_disks *all);
#define auto_cluster_disks __attribute__((cleanup(cluster_disks_free)))

// Returns 0, or -errno with a message. The caller frees `all` in both cases.
int cluster_disks_read(const struct common_options *common, const char *only,
                       struct cluster_disks *all, struct error *err);
// Prints the problems of hosts and pools as errors. Returns the exit status.
int cluster_disks_report(const struct subcommand *command, const struct cluster_disks *all);

// These carry out a command with its arguments. They return the exit status, or -errno with a
// message.
int cluster_disks_inspect(const struct subcommand *command, const struct common_options *common,
                          const char *host, struct error *err);
int cluster_disks_remove(const struct subcommand *command, const struct common_options *common,
                         const char *host, struct error *err);
int cluster_disks_outdate(const struct subcommand *command, const struct common_options *common,
                          const char *host, struct error *err);
int cluster_disks_prune(const struct subcommand *command, const struct common_options *common,
                        const char *only, bool old, struct prune_list *list, struct error *err);
// Returns a new array of all problems, each with "name" and "problem", or NULL with a message.
json_t *cluster_disks_check(const struct common_options *common, const char *host,
                            struct error *err);
// Before a file of one of this host's own machines is deleted: fails with -EBUSY if this host's
// ferryd knows a machine of the cluster that needs the file.
int cluster_disks_check_unneeded(const struct common_options *common, const char *path,
                                 struct error *err);
