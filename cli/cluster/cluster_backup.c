// ferry cluster backup
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "base/files/whole_file.h"
#include "cli/access/daemon_access.h"
#include "cli/cluster/cluster.h"
#include "cli/text/output.h"
#include "store/client/store_admin.h"
#include "store/state/backup.h"
#include "vmm/runtime_dir.h"

enum { POLL_NS = 100 * 1000 * 1000 };

// Connects to the member on this host. Its store is complete once it has the present revision.
static int cluster_backup_open_member(const char *runtime_dir, struct store_client **client,
                                      struct error *err)
{
    struct runtime_dir dir;
    char address[PATH_MAX + 32];
    int r = runtime_dir_open(&dir, runtime_dir, err);
    if (r)
        return r;
    snprintf(address, sizeof(address), "unix:%s/.store.sock", dir.path);
    runtime_dir_close(&dir);
    r = store_client_create(client, address, err);
    if (!r)
        store_client_set_sticky(*client, true);
    return r;
}

static int member_revision(struct store_client *client, uint64_t *revision, struct error *err)
{
    struct byte_reader answer;
    enum store_status status = store_client_request(client, REQUEST_STATUS, NULL, 0, &answer, err);
    if (status != STORE_OK)
        return err->code ? -err->code
                         : error_set(err, EAGAIN, "store: %s", store_status_text(status));
    json_auto_t *object = store_admin_json(&answer, err);
    if (!object)
        return -err->code;
    *revision = output_number_of(object, "revision");
    *err = (struct error){0};
    return 0;
}

static int await_revision(struct store_client *client, uint64_t wanted, struct error *err)
{
    uint64_t limit = clock_monotonic_ns() + 30 * NSEC_PER_SEC, revision = 0;
    for (;;) {
        int r = member_revision(client, &revision, err);
        if (r || revision >= wanted)
            return r;
        if (clock_monotonic_ns() > limit)
            return error_set(err, ETIMEDOUT, "this host's member is behind: try on another host");
        nanosleep(&(struct timespec){.tv_nsec = POLL_NS}, NULL);
    }
}

static int write_backup(struct store_client *client, const char *path, struct error *err)
{
    struct backup_writer writer;
    struct whole_file file;
    int r = whole_file_open(&file, path, err);
    if (r)
        return r;
    r = backup_begin(&writer, file.stream);
    if (!r) {
        r = store_admin_snapshot(client, backup_piece, &writer, err);
        if (writer.error || !r) // otherwise `err` describes an error of the store
            *err = (struct error){0};
    }
    if (!r)
        r = backup_end(&writer);
    if (r && !err->code)
        error_set_errno(err, -r, "'%s' can't be written", path);
    return whole_file_end(&file, r, err);
}

static int backup(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    json_auto_t *status = NULL;
    struct store_client *client = NULL;
    int r = daemon_call(common, "cluster.status", NULL, &status, err);
    if (!r)
        r = cluster_backup_open_member(common->runtime_dir, &client, err);
    if (!r)
        r = await_revision(client, output_number_of(status, "revision"), err);
    if (!r)
        r = write_backup(client, common->arguments[0], err);
    store_client_destroy(client);
    return r;
}

const struct subcommand cluster_backup = {
    .name = "cluster backup",
    .arguments = "FILE",
    .summary = "saves the cluster's records to a file",
    .details =
        "It has everything that was committed before: hosts, machines and settings. It has no "
        "disks, no memory,\nand not the key of the cluster's CA.",
    .options = options_here,
    .act = backup,
};
