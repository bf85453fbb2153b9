// ferry cluster storage, ferry cluster adopt-storage
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "cluster/records/storage_proofs.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/table.h"
#include "vmm/config/machine_config.h"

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
    .summary = "shows which hosts have proved to share the directories of disks",
    .details = "A machine starts on another host only if both hosts have the same PROOF for the "
               "directories of its disks. Hosts get it\n"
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
    .arguments = "HOST STORAGE",
    .summary = "makes a host accept the directory that it has now",
    .details = "Use it if a pool or directory was replaced or emptied on purpose, and so lacks its "
               "marker. Machines whose disks only\n"
               "dead hosts have proved may then start on this host, even if its files are older "
               "copies. `ferry cluster storage`\n"
               "shows the result.",
    .calls = &(const struct method_command){.method = "cluster.adopt_storage"},
};

// Lists the hosts that share this storage with no other host. Returns false if there is none, or if
// the cluster has only one host.
static bool cluster_storage_list_unshared(const json_t *rows, const char *key,
                                          char hosts[RECORD_TEXT_SIZE])
{
    const json_t *row;
    size_t i, count = 0;
    hosts[0] = 0;
    json_array_foreach (rows, i, row) {
        if (strcmp(json_field_text(row, "storage"), key) != 0)
            continue;
        count++;
        if (strcmp(json_field_text(row, "state"), "unshared") == 0)
            text_list_add(hosts, RECORD_TEXT_SIZE, ", ", "%s", output_text_of(row, "host"));
    }
    return hosts[0] && count > 1;
}

void cluster_note_unshared(const struct common_options *common, const struct machine_config *config)
{
    json_auto_t *result = NULL;
    for (unsigned i = 0; i < config->disk_count; i++) {
        char key[PATH_MAX], hosts[RECORD_TEXT_SIZE];
        if (config->disks[i].read_only || !storage_key_of(NULL, config->disks[i].path, key))
            continue;
        if (!result)
            result = daemon_call_briefly(common, "cluster.storage");
        if (!cluster_storage_list_unshared(json_object_get(result, "storage"), key, hosts))
            continue;
        fprintf(stderr,
                "note: no other host has proved to share '%s' with %s, so a machine that starts "
                "there has no failover (`ferry cluster storage`)\n",
                key, hosts);
        return;
    }
}
