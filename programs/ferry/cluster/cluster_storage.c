// ferry cluster storage, ferry cluster adopt-storage
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/table.h"

static const struct table_column storage_columns[] = {{.title = "HOST"},
                                                      {.title = "STORAGE"},
                                                      {.title = "STATE"},
                                                      {.title = "PROOF"},
                                                      {.title = "PROBLEM", .optional = true},
                                                      {0}};

static void cluster_storage_add_row(struct table *table, const json_t *row)
{
    static const char *const fields[] = {"host", "storage", "state", "proof", "problem"};
    for (size_t i = 0; i < sizeof(fields) / sizeof(fields[0]); i++)
        table_add(table, "%s", output_text_of(row, fields[i]));
}

const struct subcommand cluster_storage = {
    .name = "cluster storage",
    .arguments = "",
    .summary = "Show which hosts share each pool",
    .details = "A machine can start on another host only if both hosts show the same PROOF for its "
               "disks' pools. Hosts establish this automatically by detecting each other's locks "
               "on the .ferry-storage file. A host remains 'unshared' if it only has a copy of the "
               "directory or its locks don't reach the server, as with the NFS nolock option.",
    .examples = "# Show one host's pools\n"
                "ferry cluster storage --host host2\n",
    .calls = &(const struct method_command){.method = "cluster.storage",
                                            .list = "storage",
                                            .columns = storage_columns,
                                            .add_row = cluster_storage_add_row},
};

static void cluster_storage_warn_of_replicas(const json_t *result)
{
    const json_t *name;
    size_t i;
    json_array_foreach (json_object_get(result, "replicated"), i, name)
        fprintf(
            stderr,
            "warning: the replica of '%s' may be newer than its disks on this storage, and a "
            "plain start overwrites it. To use the replica, run: ferry start %s --from-replica\n",
            output_text(name), output_text(name));
}

const struct subcommand cluster_adopt_storage = {
    .name = "cluster adopt-storage",
    .arguments = "HOST POOL",
    .summary = "Accept a host's current directory for a pool",
    .details = "Use this command when a pool's marker is missing because you replaced or emptied "
               "the pool. Machines whose disks were verified only by hosts that are now dead can "
               "then start on this host, even if its copies are outdated. To check the result, run "
               "`ferry cluster storage`.",
    .examples = "# Accept the replaced pool 'data' on host2\n"
                "ferry cluster adopt-storage host2 data\n",
    .calls = &(const struct method_command){.method = "cluster.adopt_storage",
                                            .print = cluster_storage_warn_of_replicas},
};
