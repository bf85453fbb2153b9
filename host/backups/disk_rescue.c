#include "host/backups/disk_rescue.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/data_dir.h"
#include "base/files/file_range.h"
#include "base/json_fields.h"
#include "host/backups/backup_source.h"
#include "host/machines/machine_client.h"
#include "host/machines/running_disks.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/disk_export.h"

struct disk_rescue {
    struct backup_source source;
    unsigned index; // of the disk
    int output;
};

static int disk_rescue_put(void *opaque, unsigned disk, uint64_t offset, const uint8_t *data,
                           uint64_t length, struct error *err)
{
    const struct disk_rescue *rescue = opaque;
    if (!data && rescue->source.rounds == 1)
        return 0; // the new file is one hole
    const int r = data ? file_range_write(rescue->output, data, length, offset)
                       : file_range_zero(rescue->output, length, offset);
    return r ? error_set_errno(err, -r, "cannot write the disk copy") : 0;
}

static int disk_rescue_write(void *opaque, int output, struct error *err)
{
    struct disk_rescue *rescue = opaque;
    const struct backup_source_options options = {
        .slow_guest = true, .put = disk_rescue_put, .opaque = rescue};
    if (ftruncate(output, (off_t)rescue->source.disks[rescue->index].size) != 0)
        return error_set_errno(err, errno, "cannot write the disk copy");
    rescue->output = output;
    int r = backup_source_plan(&rescue->source, rescue->index, NULL, err);
    return r ? r : backup_source_copy(&rescue->source, &options, err);
}

int disk_rescue_export(struct control_client *machine, const char *runtime_dir, const char *name,
                       const char *id, const char *file, struct error *err)
{
    auto_config struct machine_config config = {0};
    struct unknown_devices unknown;
    int r = running_machine_describe(machine, runtime_dir, name, &config, &unknown, err);
    if (r)
        return r;
    const struct disk_config *disk = machine_config_find_disk_id(&config, id);
    if (!disk)
        return error_set(err, ENOENT, "machine '%s' has no %s", name, id);
    struct disk_rescue rescue = {.index = (unsigned)(disk - config.disks)};
    for (unsigned i = 0; i < config.disk_count; i++)
        config.disks[i].no_backup = i != rescue.index;
    const struct snapshot_home home = {.runtime_dir = runtime_dir, .machine = name};
    r = backup_source_open(&rescue.source, &home, &config, machine, false, err);
    if (!r)
        r = disk_export_as(file, disk_rescue_write, &rescue, file, err);
    backup_source_close(&rescue.source);
    return r;
}

// Exports the disk to STEM.rescued, or to the first free name of STEM.rescued.2 and so on.
static int disk_rescue_save_as(struct control_client *machine, const char *runtime_dir,
                               const char *name, const char *id, const char *stem,
                               char file[PATH_MAX], struct error *err)
{
    unsigned number = 1;
    int length = snprintf(file, PATH_MAX, "%s.rescued", stem);
    while (length < PATH_MAX && faccessat(AT_FDCWD, file, F_OK, AT_SYMLINK_NOFOLLOW) == 0)
        length = snprintf(file, PATH_MAX, "%s.rescued.%u", stem, ++number);
    if (length >= PATH_MAX)
        return error_set(err, ENAMETOOLONG, "the path for %s is too long", id);
    return disk_rescue_export(machine, runtime_dir, name, id, file, err);
}

// Chooses the machine's data directory. If that was deleted, too, a directory "rescued" beside the
// directory of all machines takes the disk.
static int disk_rescue_find_other_stem(const char *runtime_dir, const char *name, const char *id,
                                       char stem[PATH_MAX])
{
    if (saved_machine_exists(runtime_dir, name))
        return saved_machine_path(runtime_dir, name, id, stem, NULL);
    if (saved_machine_sibling(runtime_dir, "rescued", stem, NULL) != 0 ||
        data_dir_create(stem) != 0)
        return -ENOENT;
    const size_t length = strlen(stem);
    snprintf(stem + length, PATH_MAX - length, "/%s-%s", name, id);
    return 0;
}

// Prints the options of --disk that don't describe the disk's files.
static void disk_rescue_print_options(const struct disk_config *disk)
{
    const struct rate_limits *limits = &disk->limits;
    if (*disk->serial)
        fprintf(stderr, strchr(disk->serial, ' ') ? ",serial='%s'" : ",serial=%s", disk->serial);
    if (disk->sector_size)
        fprintf(stderr, ",sector=%u", (unsigned)disk->sector_size);
    if (disk->cache != BLOCK_CACHE_WRITEBACK)
        fprintf(stderr, ",cache=%s", config_disk_cache_names[disk->cache]);
    if (disk->no_backup)
        fprintf(stderr, ",backup=off");
    if (limits->bytes_per_second)
        fprintf(stderr, ",bps=%" PRIu64, limits->bytes_per_second);
    if (limits->operations_per_second)
        fprintf(stderr, ",iops=%" PRIu64, limits->operations_per_second);
    if (limits->burst_ns)
        fprintf(stderr, ",burst=%" PRIu64 "ns", limits->burst_ns);
}

// Says how to replace the disk by `file`. A disk that was only plugged in disappears at the next
// start.
static void disk_rescue_print_advice(const char *runtime_dir, const char *name, const char *id,
                                     const char *file)
{
    auto_config struct machine_config saved = {0};
    if (saved_machine_read(runtime_dir, name, &saved, &(struct error){0}) != 0)
        return;
    const struct disk_config *disk = machine_config_find_disk_id(&saved, id);
    if (!disk)
        return;
    fprintf(stderr, ". To use it, run: ferry set %s --remove %s --disk %s,format=raw", name, id,
            file);
    disk_rescue_print_options(disk);
}

static int disk_rescue_save(struct control_client *machine, const char *runtime_dir,
                            const char *name, const json_t *disk, json_t *notes, struct error *err)
{
    const char *id = json_field_text(disk, "id"), *path = json_field_text(disk, "path");
    char file[PATH_MAX], stem[PATH_MAX];
    int r = disk_rescue_save_as(machine, runtime_dir, name, id, path, file, err);
    if (r && disk_rescue_find_other_stem(runtime_dir, name, id, stem) == 0) {
        *err = (struct error){0};
        r = disk_rescue_save_as(machine, runtime_dir, name, id, stem, file, err);
    }
    if (r)
        return error_set(err, err->code,
                         "refusing to stop '%s' because the file for %s was deleted and automatic "
                         "recovery failed (%s). The running machine still has the data, so save it "
                         "with `ferry disk export %s/%s FILE`, then run: ferry kill %s",
                         name, id, err->message, name, id, name);
    json_auto_t *note = json_sprintf(
        "a file used by %s was deleted or replaced, so the disk was saved as '%s'", id, file);
    json_array_append(notes, note);
    fprintf(stderr, "warning: %s: %s", name, json_string_value(note) ?: file);
    disk_rescue_print_advice(runtime_dir, name, id, file);
    fprintf(stderr, "\n");
    return 0;
}

int disk_rescue_all(const struct runtime_dir *dir, const char *runtime_dir, const char *name,
                    json_t *notes, struct error *err)
{
    json_auto_t *disks = running_disks_list_deleted_of(dir, name), *summary = NULL;
    struct control_client *machine = NULL;
    if (!disks)
        return 0;
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &machine, err);
    if (!r)
        r = running_machine_query(machine, name, ACCESS_TIMEOUT_MS, &summary, err);
    const bool was_running = strcmp(json_field_text(summary, "state"), "running") == 0;
    if (!r && was_running)
        r = control_client_call(machine, "pause", NULL, NULL, 0, ACCESS_TIMEOUT_MS, NULL, err);
    for (size_t i = 0; i < json_array_size(disks) && !r; i++)
        r = disk_rescue_save(machine, runtime_dir, name, json_array_get(disks, i), notes, err);
    control_client_close(machine);
    if (r && was_running)
        machine_client_call(dir, name, "resume", NULL, &(struct error){0});
    return r;
}
