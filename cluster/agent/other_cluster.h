// A client of another cluster, to which machines of this cluster can migrate. An administrator
// enables that by putting a client directory of that cluster
// (cluster/store/client/cluster_directory.h) on this host.
//
// All connections go to the other cluster's port for clients, with TLS. The calls block, and each
// thread has its own struct other_cluster.
#pragma once

#include "cluster/records/cross_cluster.h"
#include "cluster/store/client/cluster_directory.h"

struct other_cluster {
    const char *clusters;      // directory with a subdirectory per cluster; set by the caller
    char host[NAME_LIMIT + 1]; // the cluster that `access` is open for, such as "paris:"; or ""
    struct cluster_access access;
    struct control_client *client; // or NULL
};

// Returns the names of the clusters in the directory `clusters`, as a new array.
json_t *other_cluster_names(const char *clusters);
// Loads the certificates of the cluster `host`, such as "paris:". Returns 0 or -errno.
int other_cluster_open(struct other_cluster *other, const char *host, struct error *err);
void other_cluster_close(struct other_cluster *other);
// Calls a method of the other cluster. Takes ownership of `params`. Returns the result, or NULL
// with a message. The code is EREMOTEIO if the method has failed.
json_t *other_cluster_call(struct other_cluster *other, const char *host, const char *method,
                           json_t *params, struct error *err);
// Asks the other cluster to decide who owns a transferred machine. If it refuses the machine,
// `reason` says why.
enum cross_cluster_decision other_cluster_ask(struct other_cluster *other,
                                              const struct machine_entry *entry,
                                              struct error *reason);
// Pumps the connection `fd` of a migration's source to the machine's receiver there, until one
// side ends or `stop` becomes readable. The cluster must be open.
int other_cluster_pump(struct other_cluster *other, const char *uuid,
                       const struct migration_record *migration, int fd, int stop,
                       struct error *err);
