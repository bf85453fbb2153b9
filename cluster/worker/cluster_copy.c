#include "cluster/worker/cluster_copy.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/confined_path.h"
#include "base/files/free_space.h"
#include "base/json_fields.h"
#include "cluster/worker/cluster_backups.h"
#include "cluster/worker/cluster_disk.h"
#include "devices/block/block_image.h"
#include "host/backups/backup.h"
#include "host/disks/disk_files_managed.h"
#include "host/disks/inventory.h"
#include "host/disks/managed_disks.h"
#include "host/images/sparse.h"
#include "host/pools/pools.h"

enum { FILES_LIMIT = MACHINE_DISKS_LIMIT + 3 }; // also the kernel, the initrd and the variables

struct copied_file {
    char path[PATH_MAX], unfinished[PATH_MAX];
    int fd; // locked
};

struct copying {
    const json_t *copy;
    struct backup_target target;
    struct backup backup; // opened for the first file that needs it
    const char *source;   // the backup's file that is being restored
    uint64_t printed_ns;
    unsigned count;
    struct copied_file files[FILES_LIMIT];
};

// ferryd stores each line in the cluster, so they are rare.
static void cluster_copy_show_progress(void *opaque, const char *step, uint64_t done,
                                       uint64_t total)
{
    struct copying *copying = opaque;
    const uint64_t now = clock_monotonic_ns();
    if (!total || now - copying->printed_ns < 2 * NSEC_PER_SEC)
        return;
    copying->printed_ns = now;
    printf("restoring %s from the backup, %.0f%%\n", step, 100 * (double)done / (double)total);
    fflush(stdout);
}

static int cluster_copy_from_backup(void *opaque, int to, struct error *err)
{
    struct copying *copying = opaque;
    const char *file = copying->source;
    const json_t *copy = copying->copy;
    if (!copying->backup.summary &&
        (cluster_backups_ask_target(json_field_text(copy, "runtime_dir"),
                                    json_field_text(copy, "location"), &copying->target, err) ||
         backup_open(&copying->backup, &copying->target, json_field_text(copy, "machine"),
                     json_field_text(copy, "id"), err)))
        return -err->code;
    // Operators write configurations, and only administrators may read the cluster's records.
    if (!copying->backup.record)
        return error_set(err, EPERM, "a backup of cluster records can't be restored to a machine");
    struct free_space space; // filling up the pool would pause the other guests in it
    struct stat st;
    if (fstat(to, &st) == 0 && S_ISREG(st.st_mode) && free_space_measure(to, NULL, &space) == 0 &&
        json_field_number(copying->backup.used, file) > space.unused)
        return error_set_errno(err, ENOSPC, "cannot restore %s", file);
    copying->backup.observer =
        (struct backup_observer){.progress = cluster_copy_show_progress, .opaque = copying};
    return backup_extract(&copying->backup, file, to, err);
}

static int cluster_copy_from_path(const char *path, int to, struct error *err)
{
    struct stat st;
    auto_close int from = path_open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
    if (from == -ENOENT)
        return error_set(err, ENOENT,
                         "the clone's template no longer exists (it may have been deleted with the "
                         "original machine). Delete the clone");
    int r = 0;
    if (from < 0)
        r = from;
    else if (fstat(from, &st) != 0 || !S_ISREG(st.st_mode))
        r = -EINVAL;
    if (!r)
        r = sparse_copy(from, &(struct sparse_writer){
                                  .fd = to, .limit = (uint64_t)st.st_size, .will_sync = true});
    if (!r && ftruncate(to, st.st_size) != 0)
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot copy %s from the template", basename(path)) : 0;
}

// Only these files are deleted with the machine.
static bool cluster_copy_allows_name(const char *name)
{
    return name_is_valid(name) &&
           (inventory_is_disk_name(name) || strcmp(name, CLUSTER_COPY_SEED) == 0 ||
            strcmp(name, CLUSTER_COPY_VARIABLES) == 0 ||
            strncmp(name, POOL_COPIED_PREFIX, strlen(POOL_COPIED_PREFIX)) == 0);
}

static int cluster_copy_write(struct copying *copying, const json_t *entry,
                              const struct uuid *machine, struct error *err)
{
    const char *name = json_field_text(entry, "name"), *from = json_field_text(entry, "path");
    struct copied_file *file = &copying->files[copying->count];
    if (copying->count == FILES_LIMIT || !cluster_copy_allows_name(name))
        return error_set(err, EINVAL, "\"image\": file '%.40s' isn't allowed in a copy", name);
    const char *directory = cluster_copy_directory_of(copying->copy, entry);
    if (directory[0] != '/' ||
        snprintf(file->path, PATH_MAX, "%s/%s", directory, name) >= PATH_MAX - NAME_MAX)
        return error_set(err, EINVAL, "\"image\": invalid directory for file '%s'", name);
    if (json_object_get(entry, "volume") || lstat(file->path, &(struct stat){0}) == 0)
        return 0;
    int r = pool_make_directory_of(file->path, machine, err)
                ?: cluster_disk_begin_file(file->path, file->unfinished, err);
    if (r)
        return r;
    file->fd =
        path_open(file->unfinished, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC | O_NOFOLLOW, 0600);
    if (file->fd < 0)
        return error_set_errno(err, -file->fd, "cannot create '%s'", file->unfinished);
    copying->count++;
    r = block_image_lock(file->fd, file->unfinished, false, err);
    if (r)
        return r;
    copying->source = json_field_text(entry, "file");
    return from[0] ? cluster_copy_from_path(from, file->fd, err)
                   : cluster_copy_from_backup(copying, file->fd, err);
}

static int cluster_copy_write_volume(struct copying *copying, const json_t *entry,
                                     const json_t *volumes, const struct uuid *machine,
                                     struct error *err)
{
    const char *path = json_field_text(entry, "volume"), *colon = strchr(path, ':');
    const json_t *volume = colon ? json_list_find(volumes, "name", colon + 1) : NULL;
    struct pool pool = {.progress = stdout, .fill = cluster_copy_from_backup, .opaque = copying};
    if (!volume) // the entry is a file, or the disk was removed from the machine
        return 0;
    if (pool_from_json(json_object_get(volume, "pool"), &pool, err) || pool.type != &pool_type_lvm)
        return error_set(err, ENOTSUP,
                         "cannot restore '%s': on this host, that pool isn't an LVM pool. Choose "
                         "another one with --pool",
                         path);
    copying->source = json_field_text(entry, "file");
    return pool.type->create(&pool, colon + 1, json_field_number(volume, "size"), machine, err);
}

// The label says that ferry has made a disk, and so may delete it.
static int cluster_copy_publish(const struct copied_file *file, const struct machine_config *config,
                                struct error *err)
{
    char epoch[PATH_MAX + 8];
    snprintf(epoch, sizeof(epoch), "%s.epoch", file->path);
    int r = disk_files_publish(file->unfinished, file->path, err);
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (strcmp(config->disks[i].path, file->path) == 0 && access(epoch, F_OK) != 0)
            r = managed_disks_label_created(config, 1u << i, err);
    return r;
}

int cluster_copy_make(const json_t *copy, const json_t *volumes,
                      const struct machine_config *config, struct error *err)
{
    const json_t *files = json_object_get(copy, "files");
    const char *directory = json_field_text(copy, "directory");
    char inside[PATH_MAX];
    if (directory[0] != '/' ||
        snprintf(inside, sizeof(inside), "%s/", directory) >= PATH_MAX - NAME_MAX)
        return error_set(err, EINVAL, "\"image\": a copy requires \"directory\"");
    auto_free struct copying *copying = calloc(1, sizeof(*copying));
    if (!copying)
        return error_set(err, ENOMEM, "out of memory");
    copying->copy = copy;
    int r = pool_make_directory_of(inside, &config->uuid, err);
    for (size_t i = 0; i < json_array_size(files) && !r; i++)
        r = cluster_copy_write(copying, json_array_get(files, i), &config->uuid, err);
    for (size_t i = 0; i < json_array_size(files) && !r; i++)
        r = cluster_copy_write_volume(copying, json_array_get(files, i), volumes, &config->uuid,
                                      err);
    backup_close(&copying->backup);
    for (unsigned i = 0; i < copying->count; i++) {
        const struct copied_file *file = &copying->files[i];
        if (!r)
            r = cluster_copy_publish(file, config, err);
        block_image_unlock(file->fd);
        close(file->fd);
        if (r)
            disk_files_undo_creation(file->unfinished);
    }
    return r;
}
