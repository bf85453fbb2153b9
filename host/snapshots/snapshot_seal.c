#include "host/snapshots/snapshot_seal.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_stamp.h"
#include "base/files/regular_file.h"
#include "base/json_fields.h"
#include "host/snapshots/snapshot_tree.h"

#define READ_ONLY_LIMIT (INT64_C(16) << 30) // stored bytes; enough for an installer's DVD

static int seal_sync_map(int dir, unsigned number)
{
    char name[SNAPSHOT_FILE_NAME_SIZE];
    auto_close int fd = regular_file_open(dir, snapshot_layers_name(number, ".map", name));
    if (fd < 0)
        return fd;
    return fsync(fd) != 0 ? -errno : 0;
}

// Computes file->sums, from those of the parent if possible.
static int seal_compute(int snapshots, const char *parent_name, const char *path,
                        struct snapshot_layers *file)
{
    auto_layers struct snapshot_layers parent = {0};
    struct error why = {0};
    bool is_layer = file->reader.count > 1;
    if (snapshot_tree_open(snapshots, parent_name, path, &parent, &why) != 0 || !parent.has_sums ||
        parent.reader.size != file->reader.size || (!is_layer && parent.reader.count > 1))
        return snapshot_sums_compute(&file->sums, &file->reader);
    file->sums = parent.sums;
    parent.sums = (struct snapshot_sums){0};
    return is_layer
               ? snapshot_sums_apply_layer(&file->sums, &file->reader)
               : snapshot_sums_apply_copy(&file->sums, parent.reader.layers[0].fd, &file->reader);
}

// Saves the checksums of a file, and describes them in `entry`.
static int seal_save(const struct snapshot_layers *file, int dir, const char *name, json_t *entry)
{
    if (json_object_set_new(entry, "size", json_integer((json_int_t)file->reader.size)) ||
        json_object_set_new(entry, "sums", json_integer(snapshot_sums_crc(&file->sums))))
        return -ENOMEM;
    return fsync(file->reader.layers[0].fd) != 0 ? -errno
                                                 : snapshot_sums_save(&file->sums, dir, name);
}

static int seal_file(int snapshots, int dir, json_t *record, unsigned number, struct error *err)
{
    char name[SNAPSHOT_FILE_NAME_SIZE];
    json_t *entry = json_array_get(json_object_get(record, "files"), number);
    const char *path = json_field_text(entry, "path");
    auto_layers struct snapshot_layers file = {0};
    int r = snapshot_layers_add(&file, dir, number, O_RDWR, err);
    if (!r)
        r = snapshot_tree_add_parents(snapshots, record, path, O_RDONLY, &file, err);
    if (r)
        return r;
    if (file.reader.count > 1) {
        r = seal_sync_map(dir, number);
        if (!r)
            r = snapshot_layers_add_warning(file.reader.layers);
    }
    if (!r)
        r = seal_compute(snapshots, json_field_text(record, "parent"), path, &file);
    if (!r)
        r = seal_save(&file, dir, snapshot_layers_name(number, ".sums", name), entry);
    return r ? error_set_errno(err, -r, "cannot save '%s' in the snapshot", path) : 0;
}

// Reads a whole file, and takes ownership of `fd`, which may be -errno.
static int seal_read_whole(struct snapshot_layers *file, int fd)
{
    int r = fd < 0 ? fd : block_reader_add(&file->reader, fd, -1, "", NULL);
    return r ? r : snapshot_sums_compute(&file->sums, &file->reader);
}

static int seal_state(int dir, json_t *record, struct error *err)
{
    auto_layers struct snapshot_layers file = {0};
    json_object_set_new(record, "state", json_object());
    int r = seal_read_whole(&file, regular_file_open(dir, "state"));
    if (!r)
        r = seal_save(&file, dir, "state.sums", json_object_get(record, "state"));
    return r ? error_set_errno(err, -r, "cannot finalize the saved memory") : 0;
}

int snapshot_seal(int snapshots, const char *directory, json_t *record, struct error *err)
{
    auto_close int dir = snapshot_tree_open_directory(snapshots, directory);
    if (dir < 0)
        return error_set_errno(err, -dir, "cannot open directory '%s'", directory);
    int r = json_is_true(json_object_get(record, "memory")) ? seal_state(dir, record, err) : 0;
    for (unsigned i = 0; i < json_array_size(json_object_get(record, "files")) && !r; i++)
        r = seal_file(snapshots, dir, record, i, err);
    if (r)
        return r;
    r = snapshot_record_save(dir, "snapshot.json", record);
    if (!r && fsync(dir) != 0)
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot write metadata") : 0;
}

// ---- read-only disks ----

// Returns the CRC of the file's checksums as a new JSON integer, or NULL if the file can't be read.
static json_t *seal_crc_of(int fd)
{
    auto_layers struct snapshot_layers file = {0};
    return seal_read_whole(&file, fcntl(fd, F_DUPFD_CLOEXEC, 0))
               ? NULL
               : json_integer(snapshot_sums_crc(&file.sums));
}

json_t *snapshot_seal_read_only_disk(const char *path, json_t *before)
{
    char text[FILE_STAMP_TEXT_SIZE];
    struct stat st;
    auto_close int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    if (fd < 0 || fstat(fd, &st) != 0 || !S_ISREG(st.st_mode) ||
        st.st_blocks > READ_ONLY_LIMIT / 512)
        return NULL;
    const struct file_stamp stamp = file_stamp_of(&st);
    if (strcmp(file_stamp_format(&stamp, text), json_field_text(before, "file")) == 0)
        return json_incref(before);
    return json_pack("{s:s, s:o}", "file", text, "sums", seal_crc_of(fd));
}

void snapshot_seal_read_only_disks(json_t *record, const struct machine_config *config,
                                   const json_t *parent)
{
    const json_t *before = json_object_get(parent, "read_only_sums");
    json_t *all = json_object();
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        const char *id = DISK_ID(disk->number);
        if (disk->read_only)
            json_object_set_new(
                all, id, snapshot_seal_read_only_disk(disk->path, json_object_get(before, id)));
    }
    json_object_set_new(record, "read_only_sums", all);
}

bool snapshot_seal_fits_read_only_disk(const json_t *record, unsigned number, int fd)
{
    const json_t *entry =
        json_object_get(json_object_get(record, "read_only_sums"), DISK_ID(number));
    json_auto_t *found = entry ? seal_crc_of(fd) : NULL;
    return json_equal(found, json_object_get(entry, "sums"));
}
