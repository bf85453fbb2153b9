// ferry cluster backup
#include <limits.h>
#include <stdio.h>

#include "base/files/whole_file.h"
#include "cluster/store/client/store_backup.h"
#include "host/machines/host_path.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/text/output.h"
#include "vmm/runtime_dir.h"

// This reads from the member itself, because the answer to `cluster.backup` has a size limit.
static int backup(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    json_auto_t *status = NULL;
    struct runtime_dir dir;
    struct whole_file file;
    char path[PATH_MAX], address[PATH_MAX + 32];
    int r = host_path_resolve_output(common->arguments[0], common->runtime_dir, "", path, err);
    if (!r)
        r = daemon_call(common, "cluster.status", NULL, &status, err);
    if (!r)
        r = runtime_dir_open(&dir, common->runtime_dir, err);
    if (r)
        return r;
    snprintf(address, sizeof(address), "unix:%s/.store.sock", dir.path);
    runtime_dir_close(&dir);
    r = whole_file_open(&file, path, err);
    if (r)
        return r;
    r = store_backup_write(address, output_number_of(status, "revision"), file.stream, path, err);
    return whole_file_end(&file, r, err);
}

const struct subcommand cluster_backup = {
    .name = "cluster backup",
    .arguments = "FILE",
    .summary = "Back up the cluster's records to a file",
    .details = "The backup includes all committed host, machine and settings records, but not "
               "disks, memory or the cluster's CA key.",
    .examples = "# Save the cluster's records\n"
                "ferry cluster backup cluster.backup\n",
    .options = options_here,
    .act = backup,
};
