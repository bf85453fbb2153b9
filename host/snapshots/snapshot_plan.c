#include "host/snapshots/snapshot_plan.h"

#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/free_space.h"
#include "base/json_fields.h"
#include "host/disks/disk_files.h"
#include "host/disks/qcow2_contents.h"
#include "host/snapshots/snapshot_tree.h"
#include "migrate/snapshot/snapshot.h"

enum { MARK_TIMEOUT_MS = 60000 };

// The point of the disk's map of changes at which the parent was made, or "".
static const char *plan_point_of_parent(const struct snapshot_copy *copy, const json_t *file)
{
    const json_t *files = json_object_get(copy->parent_record, "files");
    return json_field_text(json_list_find(files, "path", snapshot_path_of(file)), "point");
}

// Makes the machine track its writes to `disk`, and notes the point at which the tracking began.
// Returns 1, 0 if the machine has a different file open from the one that this process finds at its
// path, or -errno with a message.
static int plan_start_tracking(const struct snapshot_copy *copy, struct control_client *client,
                               json_t *file, int disk, struct error *err)
{
    json_auto_t *dirty = NULL;
    json_int_t device, inode;
    struct stat st;
    const char *since;
    json_t *params = json_pack("{s:s, s:s}", "path", snapshot_path_of(file), "parent",
                               plan_point_of_parent(copy, file));
    int r =
        control_client_call(client, "snapshot.mark", params, NULL, 0, MARK_TIMEOUT_MS, &dirty, err);
    if (r)
        return r;
    return json_unpack(dirty, "{s:s, s:I, s:I}", "since", &since, "device", &device, "inode",
                       &inode) == 0 &&
           fstat(disk, &st) == 0 && st.st_dev == (dev_t)device && st.st_ino == (ino_t)inode &&
           json_object_set_new(file, "since", json_string(since)) == 0;
}

// Whether the machine's map has all changes since the parent.
static bool plan_tracking_suffices(const struct snapshot_copy *copy, const json_t *file)
{
    const char *since = json_field_text(file, "since");
    return *since && strcmp(since, plan_point_of_parent(copy, file)) == 0;
}

const struct disk_config *snapshot_plan_find_qcow2(const struct snapshot_copy *copy,
                                                   const json_t *file)
{
    const struct disk_config *disk =
        machine_config_find_path(&copy->config, snapshot_path_of(file));
    return disk && disk->is_qcow2 ? disk : NULL;
}

// Opens what a snapshot copies of the file that is open as `fd`.
static int plan_open_contents(const struct snapshot_copy *copy, struct control_client *client,
                              const json_t *file, int fd, struct block_reader *reader,
                              struct error *err)
{
    const struct disk_config *qcow2 = snapshot_plan_find_qcow2(copy, file);
    return qcow2 ? qcow2_contents_open(reader, qcow2, client, err)
                 : block_reader_add(reader, fcntl(fd, F_DUPFD_CLOEXEC, 0), -1,
                                    snapshot_path_of(file), err);
}

// Adds the data of a qcow2 disk, with that of its backing files, to *bytes.
static int plan_measure_qcow2(const struct disk_config *disk, struct control_client *client,
                              uint64_t *bytes, struct error *err)
{
    struct block_reader reader = {0};
    int r = qcow2_contents_open(&reader, disk, client, err);
    if (!r)
        *bytes += block_reader_count_data(&reader);
    block_reader_close(&reader);
    return r;
}

// Starts a layer over the parent, with the changes that the machine has no dirty bits for. Returns
// 1, 0 if the disk needs a whole copy, or -errno with a message. `client` is NULL if the machine
// doesn't run.
static int plan_begin_layer(struct snapshot_copy *copy, struct control_client *client,
                            unsigned number, int disk, struct error *err)
{
    json_t *file = json_array_get(copy->files, number);
    struct snapshot_layers below = {0};
    auto_layers struct snapshot_layers present = {0};
    struct error why = {0}; // a damaged parent must not prevent a snapshot
    int r = snapshot_tree_open(copy->snapshots, copy->parent, snapshot_path_of(file), &below,
                               &why) == 0 &&
            below.reader.count < SNAPSHOT_LAYERS_LIMIT;
    if (r && client)
        r = plan_start_tracking(copy, client, file, disk, err);
    if (r > 0 && plan_open_contents(copy, client, file, disk, &present.reader, err) != 0)
        r = -err->code;
    if (r > 0 && present.reader.size != below.reader.size)
        r = 0;
    int failed = r > 0 ? snapshot_layers_create(copy->fd, number, below.reader.size) : 0;
    if (r > 0 && !failed && !plan_tracking_suffices(copy, file))
        failed = snapshot_layers_compare(&below, &present.reader, copy->fd, number);
    snapshot_layers_close(&below);
    if (failed == -EBADMSG) {
        snapshot_layers_remove(copy->fd, number);
        return 0;
    }
    if (!failed && r > 0 && json_object_set_new(file, "layer", json_true()) != 0)
        failed = -ENOMEM;
    return failed ? error_set_errno(err, -failed, "cannot copy changes from '%s'",
                                    snapshot_path_of(file))
                  : r;
}

bool snapshot_plan_is_layer(const json_t *file)
{
    return json_is_true(json_object_get(file, "layer"));
}

int snapshot_plan(struct snapshot_copy *copy, struct control_client *client, int layers,
                  struct error *err)
{
    uint64_t bytes = 0;
    struct free_space space;
    struct stat st;
    for (unsigned i = 0; i < json_array_size(copy->files); i++) {
        const json_t *file = json_array_get(copy->files, i);
        auto_close int from = path_open(snapshot_path_of(file), O_RDONLY | O_CLOEXEC, 0);
        if (from < 0 || fstat(from, &st) != 0)
            return error_set_errno(err, from < 0 ? -from : errno, "cannot copy '%s'",
                                   snapshot_path_of(file));
        const struct disk_config *qcow2 = snapshot_plan_find_qcow2(copy, file);
        if (!qcow2 && disk_files_can_share(from, copy->fd))
            continue;
        int r = layers > 0 && copy->parent_record && json_is_true(json_object_get(file, "disk"))
                    ? plan_begin_layer(copy, client, i, from, err)
                    : 0;
        if (r < 0) {
            snapshot_explain_lack_of_space(err);
            return r;
        }
        layers -= r;
        bytes += r || qcow2 ? 0 : (uint64_t)st.st_blocks * 512;
        if (!r && qcow2 && plan_measure_qcow2(qcow2, client, &bytes, err) != 0)
            return -err->code;
    }
    if (!bytes || free_space_measure(copy->fd, NULL, &space) != 0 || space.available > bytes)
        return 0;
    return error_set(
        err, ENOSPC,
        "not enough space: the snapshot needs up to %llu MiB, but only %llu MiB is free in '%s'. "
        "Free up space, or remove old snapshots with `ferry snapshot rm`",
        (unsigned long long)(bytes >> 20), (unsigned long long)(space.available >> 20),
        copy->directory);
}
