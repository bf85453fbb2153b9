#include "host/snapshots/disk_export.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/sync_directory.h"
#include "base/ids.h"
#include "base/log.h"
#include "base/process/janitor.h"
#include "base/process/run_program.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "devices/block/rbd_address.h"
#include "host/disks/disk_files.h"
#include "host/disks/qcow2_contents.h"
#include "host/machines/machine_files.h"
#include "host/snapshots/snapshot_source.h"
#include "host/snapshots/snapshots_internal.h"

struct export_format {
    const char *name, *options; // as qemu-img calls them
};

// Returns NULL for a raw file.
static const struct export_format *disk_export_format_of(const char *file)
{
    static const struct export_format formats[] = {{"qcow2", "compat=1.1"},
                                                   {"vmdk", "subformat=streamOptimized"},
                                                   {"vdi", "static=off"},
                                                   {"vhdx", "subformat=dynamic"}};
    const char *dot = strrchr(file, '.');
    for (size_t i = 0; dot && i < sizeof(formats) / sizeof(formats[0]); i++)
        if (strcasecmp(dot + 1, formats[i].name) == 0)
            return &formats[i];
    return NULL;
}

// Creates a temporary file next to `file`, and returns its descriptor. The path `partial` only
// exists from the start on file systems that don't support unnamed files, such as NFS.
static int disk_export_create(const char *file, char partial[PATH_MAX], struct error *err)
{
    const char *name = basename(file);
    uint32_t number;
    int r = random_bytes(&number, sizeof(number));
    if (!r && snprintf(partial, PATH_MAX, "%.*s%.200s.partial-%08x", (int)(name - file), file, name,
                       number) >= PATH_MAX)
        r = -ENAMETOOLONG;
    const int fd = r ? r : disk_files_create_unnamed(partial);
    return fd < 0 ? error_set_errno(err, -fd, "cannot export to '%s'", file) : fd;
}

int disk_export_scratch(const char *beside, struct error *err)
{
    char partial[PATH_MAX];
    const int fd = disk_export_create(beside, partial, err);
    if (fd >= 0)
        path_remove(partial);
    return fd;
}

static int disk_export_convert(const struct export_format *format, int raw, int converted,
                               struct error *err)
{
    const char *const arguments[] = {"qemu-img",      "convert",     "-q",           "-f",
                                     "raw",           "-O",          format->name,   "-o",
                                     format->options, PROGRAM_INPUT, PROGRAM_OUTPUT, NULL};
    return run_program_on_files(arguments, "qemu-utils", raw, converted, err);
}

// Fills `result`, a new file in the same directory as `file`.
static int disk_export_produce(const char *extension, disk_export_writer *write_raw, void *opaque,
                               const char *file, int result, struct error *err)
{
    const struct export_format *format = disk_export_format_of(extension);
    if (!format) {
        const int r = write_raw(opaque, result, err);
        return r == -ENOSPC ? error_prefix(err, "cannot write '%s'", file) : r;
    }
    auto_close int raw = disk_export_scratch(file, err);
    if (raw < 0)
        return raw;
    const int r = disk_export_produce("", write_raw, opaque, file, raw, err);
    return r ? r : disk_export_convert(format, raw, result, err);
}

static int disk_export_remove_partial(const void *partial)
{
    return path_remove(partial);
}

// `file` only appears once it's complete, so an interrupted command leaves nothing behind.
static int disk_export_publish(const char *extension, disk_export_writer *write_raw, void *opaque,
                               const char *file, bool replaces, struct error *err)
{
    char partial[PATH_MAX];
    const int fd = disk_export_create(file, partial, err);
    if (fd < 0)
        return fd;
    int janitor = janitor_start(disk_export_remove_partial, partial);
    const int write_error = disk_export_produce(extension, write_raw, opaque, file, fd, err);
    const bool needs_rename = replaces || (fcntl(fd, F_GETFL) & O_TMPFILE) != O_TMPFILE;
    int r = write_error ? write_error : disk_files_link(fd, needs_rename ? partial : file);
    if (!r && needs_rename)
        r = replaces ? path_rename(partial, file) : path_move(partial, file);
    if (!r && needs_rename)
        r = sync_directory_of(file);
    close(fd);
    path_remove(partial);
    janitor_dismiss(&janitor);
    return r && !write_error ? error_set_errno(err, -r, "cannot export to '%s'", file) : r;
}

int disk_export_as(const char *extension, disk_export_writer *write_raw, void *opaque,
                   const char *file, struct error *err)
{
    if (faccessat(AT_FDCWD, file, F_OK, AT_SYMLINK_NOFOLLOW) == 0)
        return error_set(err, EEXIST, "'%s' already exists. Remove it or choose another name",
                         file);
    // An old map would replace the new disk's blocks with those of a base image.
    if (extension[0] && block_overlay_has_map(file))
        return error_set(
            err, EEXIST,
            "'%s.map' is left from an overlay with that name. Move it away or choose another name",
            file);
    return disk_export_publish(extension, write_raw, opaque, file, false, err);
}

int disk_export_replacing(disk_export_writer *write, void *opaque, const char *file,
                          struct error *err)
{
    return disk_export_publish("", write, opaque, file, true, err);
}

static int disk_export_write_layers(void *layers, int raw, struct error *err)
{
    return snapshot_layers_extract(layers, raw, err);
}

int disk_export_unnamed(const char *extension, const struct block_reader *disk, const char *beside,
                        struct error *err)
{
    const int fd = disk_export_scratch(beside, err);
    if (fd < 0)
        return fd;
    const int r = disk_export_produce(extension, disk_export_write_layers,
                                      &(struct snapshot_layers){.reader = *disk}, beside, fd, err);
    if (r)
        close(fd);
    return r ? r : fd;
}

static int disk_export_to_file(void *file, struct block_reader *disk, struct error *err)
{
    return disk_export_as(file, disk_export_write_layers,
                          &(struct snapshot_layers){.reader = *disk}, file, err);
}

int disk_export_open_files(const struct disk_config *disk, disk_export_sink *sink, void *opaque,
                           struct error *err)
{
    struct disk_config reading = {.path = disk->path, .base = disk->base, .read_only = true};
    struct block_files files;
    struct block_reader reader;
    if (block_nbd_is_address(disk->path) || rbd_address_is(disk->path))
        return error_set(err, ENOTSUP,
                         "'%s' is a network disk. Copy it with `qemu-img convert` instead",
                         disk->path);
    if (block_overlay_find_kind(disk->path, NULL) == BLOCK_OVERLAY_COPY)
        reading.base = NULL;
    int r = disk->is_qcow2 ? qcow2_contents_open(&reader, disk, NULL, err)
                           : machine_files_open_disk(&reading, true, &files, err);
    if (r == -EAGAIN)
        return error_set(err, EBUSY,
                         "a machine or another program is writing to '%s'. Stop it first, or take "
                         "a snapshot and export that with --snapshot",
                         disk->path);
    if (!r && !disk->is_qcow2)
        r = block_reader_open(&reader, &files, disk->path, err);
    if (r)
        return r;
    r = sink(opaque, &reader, err);
    block_reader_close(&reader);
    return r;
}

static int disk_export_memory(const struct snapshot_source *source, disk_export_sink *sink,
                              void *opaque, struct error *err)
{
    auto_layers struct snapshot_layers state = {0};
    if (!source->has_memory)
        return error_set(
            err, ENOENT,
            "snapshot '%s' doesn't include memory. To find one that does, use `ferry snapshot ls`",
            source->name);
    const int r =
        snapshot_source_check_state(source, err) ?: snapshot_source_open_state(source, &state, err);
    return r ? r : sink(opaque, &state.reader, err);
}

static int disk_export_snapshot(const struct snapshot_home *home, const char *snapshot,
                                const char *id, disk_export_sink *sink, void *opaque,
                                struct error *err)
{
    struct block_reader reader = {0};
    auto_source struct snapshot_source source;
    int r = snapshot_source_open(&source, home, snapshot, err);
    if (r)
        return r;
    if (strcmp(id, DISK_EXPORT_MEMORY) == 0)
        return disk_export_memory(&source, sink, opaque, err);
    const struct disk_config *disk = machine_config_find_disk_id(&source.then, id);
    if (!disk || disk->read_only)
        return error_set(err, ENOENT, "snapshot '%s' doesn't include %s%s", snapshot, id,
                         disk ? ", which was read-only" : "");
    r = snapshot_source_open_disk(&source, disk, true, &reader, err);
    if (!r)
        r = sink(opaque, &reader, err);
    block_reader_close(&reader);
    return r;
}

int disk_export_open(const struct snapshot_home *home, const char *snapshot, const char *id,
                     disk_export_sink *sink, void *opaque, struct error *err)
{
    if (snapshot)
        return disk_export_snapshot(home, snapshot, id, sink, opaque, err);
    auto_config struct machine_config config = {0};
    int r = snapshot_restore_recover(home, err);
    if (r)
        return r;
    r = snapshots_read_config(home, &config, err);
    if (r)
        return r;
    const struct disk_config *disk = machine_config_find_disk_id(&config, id);
    return disk ? disk_export_open_files(disk, sink, opaque, err)
                : error_set(err, ENOENT, "machine '%s' has no %s", home->machine, id);
}

int disk_export(const struct snapshot_home *home, const char *snapshot, const char *id,
                const char *file, struct error *err)
{
    return disk_export_open(home, snapshot, id, disk_export_to_file, (char *)file, err);
}

int disk_export_files(const struct disk_config *disk, const char *file, struct error *err)
{
    return disk_export_open_files(disk, disk_export_to_file, (char *)file, err);
}

// Adds the base to a reader that has only a truncated overlay. The original size isn't recorded, so
// the disk extends to the end of the image, the base or the last written block, whichever is last.
static int disk_export_add_base(struct block_reader *reader, const struct disk_config *disk,
                                struct error *err)
{
    const struct block_file_config reading = {.read_only = true};
    const uint64_t remaining = reader->size;
    struct block_map_header header;
    char name[PATH_MAX];
    block_overlay_map_path(disk->path, name);
    auto_close int map = block_image_open(name, &reading, err);
    if (map < 0 || block_map_read_header(map, name, &header, err))
        return -err->code;
    const uint64_t limit = block_map_size_limit(&header);
    reader->layers[0].size = limit;
    const int base = block_overlay_open_base(disk->path, disk->base, &header, &reading, err);
    if (base < 0 || block_reader_add_base(reader, base, map, name, err))
        return -err->code;
    uint64_t size = MAX(remaining, header.base_size), lost = 0;
    for (uint64_t at = remaining, length; at < limit; at += length) {
        bool is_written;
        length = block_map_run(&reader->layers[0].map, at, limit - at, &is_written);
        if (is_written) {
            lost += length;
            size = MAX(size, at + length);
        }
    }
    reader->layers[1].size = remaining;
    reader->size = MIN(roundup(size, 512), limit);
    if (lost)
        log_warning("up to %llu bytes of guest data were truncated and will be exported as zeros",
                    (unsigned long long)lost);
    return 0;
}

int disk_export_salvage(const struct disk_config *disk, const char *file, struct error *err)
{
    if (!disk->base || block_overlay_check(disk->path, 0, NULL) != -ENODATA)
        return disk_export_files(disk, file, err);
    struct block_reader reader = {0};
    const int fd =
        block_image_open(disk->path, &(struct block_file_config){.read_only = true}, err);
    int r = fd < 0 ? fd : block_reader_add(&reader, fd, -1, disk->path, err);
    if (!r)
        r = block_image_claim(fd, disk->path, true, err);
    if (!r)
        r = disk_export_add_base(&reader, disk, err);
    if (!r)
        r = disk_export_to_file((char *)file, &reader, err);
    block_reader_close(&reader);
    return r;
}
