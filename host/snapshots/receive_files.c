// Writes the files and the record of one incoming snapshot. All input is untrusted.
#include <fcntl.h>
#include <string.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/files/free_space.h"
#include "base/json_fields.h"
#include "devices/pci.h"
#include "host/snapshots/snapshot_configs.h"
#include "host/snapshots/snapshot_seal.h"
#include "host/snapshots/snapshot_tree.h"
#include "host/snapshots/transfer_internal.h"
#include "vmm/config/guest_hardware.h"

// ---- the record ----

// Returns the incoming machine's disk that matches an offered disk, or NULL.
static const struct disk_config *receive_find_disk(const struct machine_config *config,
                                                   const json_t *offered,
                                                   const struct disk_identity *identity)
{
    const json_t *number = json_object_get(offered, "number_now");
    const struct disk_config *same = machine_config_find_identity(config, identity);
    if (same)
        return same;
    for (unsigned i = 0; number && i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        if (json_integer_value(number) == disk->number &&
            !(disk_identity_is_set(identity) && disk_identity_is_set(&disk->identity)))
            return disk;
    }
    return NULL;
}

static int receive_describe_disk(const struct receive_files *f, const json_t *offered,
                                 struct machine_config *then, json_t *record)
{
    char label[64];
    struct disk_identity identity = {0};
    unsigned number = (unsigned)json_field_number(offered, "number");
    const char *id = DISK_ID(number);
    snprintf(label, sizeof(label), SNAPSHOT_DETACHED "%s", id);
    int r = disk_identity_from_json(&identity, offered, &f->link->err);
    if (r)
        return r;
    const struct disk_config *now = receive_find_disk(f->config, offered, &identity);
    struct disk_config disk = now ? *now : (struct disk_config){.path = label};
    disk.base = NULL;
    disk.size = 0;
    disk.slot = (unsigned)json_field_number(offered, "slot") % PCI_SLOTS;
    disk.read_only = json_is_true(json_object_get(offered, "read_only"));
    disk.sector_size = (uint32_t)json_field_number(offered, "sector_size");
    if (json_is_integer(json_object_get(offered, "sums")))
        json_object_set_new(json_object_get(record, "read_only_sums"), id,
                            json_pack("{s:O}", "sums", json_object_get(offered, "sums")));
    if (machine_config_find_disk(then, number))
        return transfer_refuse(f->link, "the same disk twice");
    return snapshot_describe_disk(then, &disk, number, &f->link->err);
}

// Records the guest's settings that were pending at the snapshot.
static int receive_describe_next(const struct receive_files *f, const struct machine_config *then,
                                 json_t *record)
{
    const json_t *settings = json_object_get(f->offer, "next_settings");
    auto_hardware struct guest_hardware hardware = {0};
    auto_config struct machine_config next = {0};
    struct error *err = &f->link->err;
    if (!settings)
        return 0;
    int r = guest_hardware_read(&hardware, settings, ORIGIN_STREAM, err);
    if (!r)
        r = machine_config_copy(&next, then, err);
    if (!r)
        r = guest_hardware_apply(&hardware, CONFIG_GUEST_SETTINGS, &next, err);
    if (!r)
        json_object_set_new(record, "next", machine_config_to_json(&next));
    return r;
}

// Uses the incoming machine's configuration, plus those settings of the snapshot that don't refer
// to host resources.
static int receive_describe(const struct receive_files *f, struct machine_config *then,
                            json_t *record)
{
    auto_hardware struct guest_hardware hardware;
    const json_t *disks = json_object_get(f->offer, "disks");
    struct error *err = &f->link->err;
    int r =
        guest_hardware_read(&hardware, json_object_get(f->offer, "settings"), ORIGIN_STREAM, err);
    if (!r)
        r = machine_config_copy(then, f->config, err) ?: machine_config_reset(then, CONFIG_DISKS, err)
                ?: guest_hardware_apply(&hardware, CONFIG_GUEST_SETTINGS, then, err);
    // Record no more NICs than the snapshot had. A cluster compares the recorded NICs with the
    // current ones before it restores the snapshot's memory.
    while (!r && then->net_count > hardware.nic_count + hardware.has_net_none)
        machine_config_remove_net(then, then->net_count - 1);
    for (size_t i = 0; i < json_array_size(disks) && !r; i++)
        r = receive_describe_disk(f, json_array_get(disks, i), then, record);
    if (!r && json_is_true(json_object_get(f->offer, "variables")) && !then->firmware_vars)
        r = machine_config_set_text(&then->firmware_vars, SNAPSHOT_DETACHED "uefi-variables", err);
    json_object_set_new(record, "description", machine_config_to_json(then));
    return r ? r : receive_describe_next(f, then, record);
}

// Checks that the new record's configuration can be parsed. With an unreadable record, the
// inventory must assume that the snapshot needs every disk.
static int receive_check_config(const struct receive_files *f, const json_t *record)
{
    auto_config struct machine_config again = {0};
    int r = machine_config_read(&again, json_object_get(record, "description"), ORIGIN_HOST,
                                &f->link->err);
    for (unsigned i = 0; i < again.disk_count && !r; i++)
        for (unsigned k = 0; k < i; k++)
            if (again.disks[i].number == again.disks[k].number ||
                (!again.disks[i].read_only &&
                 strcmp(again.disks[i].path, again.disks[k].path) == 0))
                r = transfer_refuse(f->link, "the same disk twice");
    return r;
}

static json_t *receive_begin_record(const struct receive_files *f)
{
    json_auto_t *files = json_array(), *sums = json_object();
    const struct snapshot_record fields = {
        .created = json_field_number(f->offer, "created"),
        .created_ns = json_field_number(f->offer, "created_ns"),
        .memory = json_is_true(json_object_get(f->offer, "memory")),
        .running = json_is_true(json_object_get(f->offer, "running")),
        .parent = (char *)(f->parent ? f->parent->name : ""),
        .parent_created_ns = f->parent ? json_field_number(f->parent->record, "created_ns") : 0,
        .files = files,
        .read_only_sums = sums};
    return files && sums ? snapshot_record_to_json(&fields) : NULL;
}

// ---- one file ----

struct arriving_file {
    const struct receive_files *files;
    int dir, fd;
    int map_fd; // -1 for a whole copy
    struct block_map map;
    uint64_t size;
};

static int receive_write(void *opaque, const uint8_t *data, size_t length, uint64_t offset)
{
    const struct arriving_file *file = opaque;
    uint64_t stored = roundup(length, BLOCK_READER_BLOCK);
    if (stored > *file->files->allowance)
        return -EDQUOT;
    *file->files->allowance -= stored;
    return free_space_check(file->fd, 0) ?: file_range_write(file->fd, data, length, offset);
}

static int receive_create_whole(struct arriving_file *file, const char *name,
                                struct block_reader *from)
{
    file->fd = openat(file->dir, name, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (file->fd < 0 || ftruncate(file->fd, (off_t)file->size) != 0)
        return -errno;
    return from ? block_reader_visit(from, 0, from->size, receive_write, file) : 0;
}

static int receive_create_layer(struct arriving_file *file, unsigned number)
{
    char name[SNAPSHOT_FILE_NAME_SIZE];
    const int flags = O_RDWR | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC;
    int r = snapshot_layers_create(file->dir, number, file->size);
    if (r)
        return r;
    file->fd = openat(file->dir, snapshot_layers_name(number, ".layer", name), flags);
    file->map_fd = openat(file->dir, snapshot_layers_name(number, ".map", name), flags);
    return file->fd < 0 || file->map_fd < 0 ? -errno
                                            : block_map_load(&file->map, file->map_fd, name,
                                                             file->size, &file->files->link->err);
}

static int receive_explain(const struct arriving_file *file, int result)
{
    struct error *err = &file->files->link->err;
    if (result == -EDQUOT)
        return error_set(err, EDQUOT,
                         "storage limit exceeded. Check the destination's disk quotas, its "
                         "--new-disks limit and the tenant's --disk limit");
    return result ? error_set_errno(err, -result, "cannot write its files") : 0;
}

// Creates the file as a layer over the parent's file. Makes a whole copy of the parent's contents
// instead if the parent's file is an overlay, has another path, or has too many layers.
static int receive_create_from_parent(struct arriving_file *file, const struct disk_config *disk,
                                      unsigned number, const char *name)
{
    struct transfer_link *link = file->files->link;
    struct block_reader below = {0};
    if (!disk)
        return transfer_refuse(link, "incremental data for a file that is not a disk");
    const struct disk_config *before =
        transfer_open_parent_disk(file->files->parent, disk->number, &below, &link->err);
    if (!before)
        return -link->err.code;
    // NOLINTNEXTLINE(clang-analyzer-core.NonNullParamChecker): each disk has a path
    const bool has_same_path = strcmp(before->path, disk->path) == 0;
    bool is_layer =
        !below.layers[0].is_base && below.count < SNAPSHOT_LAYERS_LIMIT && has_same_path;
    int r = below.size != file->size
                ? transfer_refuse(link, "incremental data for a disk of a different size")
                : receive_explain(file, is_layer ? receive_create_layer(file, number)
                                                 : receive_create_whole(file, name, &below));
    block_reader_close(&below);
    return r;
}

// Ranges must be in ascending order, which bounds the number of messages per file.
static int receive_ranges(struct arriving_file *file)
{
    struct transfer_link *link = file->files->link;
    struct byte_reader *in = &link->contents;
    uint64_t end = 0;
    for (int kind; (kind = transfer_receive(link)) != SNAPSHOT_FILE_END;) {
        uint64_t offset = byte_reader_u64(in);
        uint64_t length = kind == SNAPSHOT_ZEROS ? byte_reader_u64(in) : byte_reader_left(in);
        if ((kind != SNAPSHOT_DATA && kind != SNAPSHOT_ZEROS) || in->failed || !length ||
            length > SNAPSHOT_DATA_LIMIT || offset % BLOCK_READER_BLOCK || offset < end ||
            offset > file->size || length > file->size - offset)
            return transfer_refuse(link, "an invalid data range");
        int r = kind == SNAPSHOT_ZEROS
                    ? file_range_zero(file->fd, length, offset)
                    : receive_write(file, byte_reader_view(in, length), length, offset);
        if (r)
            return receive_explain(file, r);
        if (file->map_fd >= 0)
            block_map_mark(&file->map, offset, length);
        end = offset + length;
    }
    return file->map_fd < 0 ? 0 : receive_explain(file, block_map_save(&file->map, file->map_fd));
}

// Receives the next file, and appends the source's checksum to `sums`. `path` is the file's label,
// or NULL for the memory. `disk` may be NULL.
static int receive_file(const struct receive_files *f, int dir, const char *path,
                        const struct disk_config *disk, json_t *record, json_t *sums)
{
    char name[SNAPSHOT_FILE_NAME_SIZE] = "state";
    struct byte_reader *in = &f->link->contents;
    json_t *entries = json_object_get(record, "files");
    unsigned number = (unsigned)json_array_size(entries);
    int r = transfer_expect(f->link, SNAPSHOT_FILE);
    if (r)
        return r;
    struct arriving_file file = {
        .files = f, .dir = dir, .fd = -1, .map_fd = -1, .size = byte_reader_u64(in)};
    uint64_t changed_ns = byte_reader_u64(in);
    bool has_parent = byte_reader_u8(in);
    if (in->failed || file.size > INT64_MAX / 2 || changed_ns > INT64_MAX)
        return transfer_refuse(f->link, "an invalid file header");
    if (path) {
        snapshot_layers_name(number, "", name);
        json_array_append_new(entries,
                              json_pack("{s:s, s:b, s:I}", "path", path, "disk", disk != NULL,
                                        "changed_ns", (json_int_t)changed_ns));
    }
    r = has_parent ? receive_create_from_parent(&file, disk, number, name)
                   : receive_explain(&file, receive_create_whole(&file, name, NULL));
    if (!r)
        r = transfer_send(f->link, SNAPSHOT_WANTED, NULL, 0);
    if (!r)
        r = receive_ranges(&file);
    json_array_append_new(sums, json_integer(byte_reader_u32(in)));
    cleanup_close(&file.fd);
    cleanup_close(&file.map_fd);
    block_map_free(&file.map);
    return r;
}

// ---- all files ----

// Compares the source's checksums with those of the data that this host has written. The memory is
// last.
static int receive_check_sums(const struct receive_files *f, const json_t *record,
                              const json_t *sums)
{
    for (size_t i = 0; i < json_array_size(sums); i++) {
        const json_t *entry = json_array_get(json_object_get(record, "files"), i);
        if (!json_equal(json_array_get(sums, i),
                        json_object_get(entry ? entry : json_object_get(record, "state"), "sums")))
            return error_set(&f->link->err, EBADMSG,
                             "the copy's checksum doesn't match the original's");
    }
    return 0;
}

int receive_files_run(const struct receive_files *f, const char *directory)
{
    struct error *err = &f->link->err;
    json_auto_t *record = receive_begin_record(f), *sums = json_array();
    auto_config struct machine_config then;
    if (machine_config_init(&then) != 0 || !record || !sums)
        return error_set(err, ENOMEM, "out of memory");
    auto_close int dir = snapshot_tree_open_directory(f->snapshots, directory);
    int r = dir < 0 ? error_set_errno(err, -dir, "cannot open its directory")
                    : receive_describe(f, &then, record);
    if (!r)
        r = receive_check_config(f, record);
    if (!r)
        r = transfer_send(f->link, SNAPSHOT_WANTED, NULL, 0);
    for (unsigned i = 0; i < then.disk_count && !r; i++)
        if (!then.disks[i].read_only)
            r = receive_file(f, dir, then.disks[i].path, &then.disks[i], record, sums);
    if (!r && json_is_true(json_object_get(f->offer, "variables")))
        r = receive_file(f, dir, then.firmware_vars, NULL, record, sums);
    if (!r && json_is_true(json_object_get(record, "memory")))
        r = receive_file(f, dir, NULL, NULL, record, sums);
    if (!r)
        r = transfer_expect(f->link, SNAPSHOT_OFFER_END);
    if (!r)
        r = snapshot_seal(f->snapshots, directory, record, err);
    return r ? r : receive_check_sums(f, record, sums);
}
