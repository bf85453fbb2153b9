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
    .details = "A machine starts on another host only if both hosts have the same PROOF for the "
               "pools of its disks. Hosts get it\n"
               "by themselves, by seeing each other's locks on the file .ferry-storage. A host "
               "stays 'unshared' if it has a copy\n"
               "of the directory, or if locks don't reach the server, as with NFS's nolock.",
    .calls = &(const struct method_command){.method = "cluster.storage",
                                            .list = "storage",
                                            .columns = storage_columns,
                                            .add_row = cluster_storage_add_row},
};

const struct subcommand cluster_adopt_storage = {
    .name = "cluster adopt-storage",
    .arguments = "HOST POOL",
    .summary = "makes a host accept the directory that it has now",
    .details = "Use it if a pool was replaced or emptied on purpose, and so lacks its "
               "marker. Machines whose disks only\n"
               "dead hosts have proved may then start on this host, even if its files are older "
               "copies. `ferry cluster storage`\n"
               "shows the result.",
    .calls = &(const struct method_command){.method = "cluster.adopt_storage"},
};
