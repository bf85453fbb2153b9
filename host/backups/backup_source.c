#include "host/backups/backup_source.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "host/backups/backup_priority.h"
#include "host/backups/source_internal.h"
#include "host/disks/qcow2_contents.h"
#include "host/machines/machine_files.h"
#include "host/machines/running_disks.h"
#include "host/snapshots/saved_changes.h"

enum { BLOB = BACKUP_SOURCE_BLOB };

// ---- opening ----

static struct change_stamp backup_source_stamp(const struct source_disk *disk)
{
    struct change_stamp stamp =
        change_stamp_read(disk->files.fds[BLOCK_IN_IMAGE], disk->files.fds[BLOCK_IN_MAP]);
    stamp.overlay ^= disk->backing;
    return stamp;
}

// Takes a read-only disk from the machine's process, if its file has been deleted or replaced.
static bool backup_source_borrow_disk(const struct backup_reading *b, struct source_disk *disk)
{
    const struct disk_config *config = disk->config;
    if (config->read_only && !config->base && !disk_config_is_served(config))
        disk->files.fds[BLOCK_IN_IMAGE] =
            backup_source_borrow_file(b->client, DISK_ID(config->number), config->path);
    return disk->files.fds[BLOCK_IN_IMAGE] >= 0;
}

// Returns why a backup leaves a disk out, or NULL. A lost ISO image must not end all backups.
static const char *backup_source_why_omitted(const struct backup_reading *b,
                                             struct source_disk *disk)
{
    const struct disk_config *config = disk->config;
    if (config->no_backup)
        return "it's set to backup=off";
    if (!config->read_only || block_nbd_is_address(config->path) ||
        backup_source_borrow_disk(b, disk))
        return NULL;
    return access(config->path, F_OK) != 0 && errno == ENOENT ? "its file no longer exists" : NULL;
}

// The file is only opened for its identity and its stamp.
static int backup_source_open_qcow2(struct source_disk *disk, struct control_client *client,
                                    struct error *err)
{
    const struct block_file_config how = {.read_only = true};
    const int deleted = disk->files.fds[BLOCK_IN_IMAGE];
    const int fd = deleted >= 0 ? deleted : block_image_open(disk->config->path, &how, err);
    if (fd < 0)
        return fd;
    disk->files.fds[BLOCK_IN_IMAGE] = fd;
    disk->backing = change_stamp_sum_backing(disk->config);
    if (!disk->is_live) {
        disk->stamp = backup_source_stamp(disk);
        change_stamp_settle(&disk->stamp);
    }
    return qcow2_contents_open_file(&disk->reader, disk->config, fd, disk->is_live ? client : NULL,
                                    err);
}

// Completes the files of a disk of which some were deleted. The others are still at their paths.
static int backup_source_open_rest(const struct disk_config *disk, struct block_files *files,
                                   struct error *err)
{
    struct block_file_config how = {.read_only = true};
    int *image = &files->fds[BLOCK_IN_IMAGE], *map = &files->fds[BLOCK_IN_MAP];
    int *base = &files->fds[BLOCK_IN_BASE];
    char map_path[PATH_MAX];
    struct block_map_header header;
    if (*image < 0)
        *image = block_image_open(disk->path, &how, err);
    if (*image < 0)
        return *image;
    if (disk->cache == BLOCK_CACHE_NONE && fcntl(*image, F_SETFL, O_DIRECT) != 0)
        return error_set_errno(err, errno, "cannot enable direct I/O for '%s'", disk->path);
    if (*map < 0 &&
        (!disk->base || block_overlay_find_kind(disk->path, NULL) != BLOCK_OVERLAY_NEEDED))
        return 0;
    block_overlay_map_path(disk->path, map_path);
    if (*map < 0)
        *map = block_image_open(map_path, &how, err);
    int r = *map < 0 ? *map : block_map_read_header(*map, map_path, &header, err);
    if (r)
        return r;
    if (*base < 0)
        *base = block_overlay_open_base(disk->path, disk->base, &header, &how, err);
    return *base < 0 ? *base : 0;
}

// Retries a disk that failed to open with `err`, and clears the error if its base is missing or
// unreadable. The guest's writes go to the overlay, so a replica can still receive them. A modified
// base remains an error, because it may have corrupted those writes.
static int backup_source_open_without_base(struct source_disk *disk, struct error *err)
{
    const int r = -err->code;
    if (!backup_source_is_gone(r) && r != -ESTALE)
        return r;
    backup_source_open_rest(disk->config, &disk->files, &(struct error){0});
    if (disk->files.fds[BLOCK_IN_BASE] == r)
        disk->base_error = *err;
    if (!disk->base_error.code || r == -ESTALE)
        return r;
    *err = (struct error){0};
    const int image = disk->files.fds[BLOCK_IN_IMAGE];
    return disk->is_live ? 0 : block_image_claim(image, disk->config->path, true, err);
}

static int backup_source_open_disk(struct source_disk *disk, struct control_client *client,
                                   bool is_for_replica, struct error *err)
{
    // The cache mode stays, because the page cache can miss a guest's direct writes.
    struct disk_config config = *disk->config;
    struct block_files copy;
    struct stat st;
    if (block_nbd_is_address(config.path))
        return error_set(
            err, ENOTSUP,
            "cannot back up disk%u: NBD and Ceph disks aren't supported, only files and block "
            "devices. Set backup=off on the disk and use storage snapshots instead",
            config.number);
    if (block_image_refuse_unfilled(config.path, err))
        return -EUCLEAN;
    const bool exists = stat(config.path, &st) == 0;
    if (exists && !S_ISREG(st.st_mode) && !S_ISBLK(st.st_mode))
        return error_set(err, EINVAL, "disk '%s' is not a file or block device", config.path);
    if (config.is_qcow2)
        return backup_source_open_qcow2(disk, client, err);
    config.read_only = true;
    if (config.base && block_overlay_find_kind(config.path, NULL) == BLOCK_OVERLAY_COPY)
        config.base = NULL;
    int r = 0;
    if (disk->is_live && running_disks_has_any(&disk->files))
        r = backup_source_open_rest(disk->config, &disk->files, err);
    else if (disk->files.fds[BLOCK_IN_IMAGE] < 0)
        r = machine_files_open_disk(&config, !disk->is_live, &disk->files, err);
    if (r && is_for_replica)
        r = backup_source_open_without_base(disk, err);
    if (r)
        return r;
    if (!disk->is_live) {
        disk->stamp = backup_source_stamp(disk);
        change_stamp_settle(&disk->stamp);
        if (exists && S_ISBLK(st.st_mode)) // another host may have written to it
            posix_fadvise(disk->files.fds[BLOCK_IN_IMAGE], 0, 0, POSIX_FADV_DONTNEED);
    }
    r = block_files_duplicate(&disk->files, &copy);
    return r ? error_set_errno(err, -r, "cannot open disk '%s'", config.path)
             : block_reader_open(&disk->reader, &copy, config.path, err);
}

static void backup_source_load_maps(struct backup_reading *b)
{
    for (unsigned i = 0; i < b->config->disk_count; i++)
        b->saved[i] = (struct tracked_disk){
            .number = b->config->disks[i].number,
            .image_fd = b->disks[i].files.fds[BLOCK_IN_IMAGE],
            .size = b->config->disks[i].is_qcow2 ? b->disks[i].reader.size : 0,
            .backing = b->disks[i].backing,
            .overlay_fd = b->disks[i].files.fds[BLOCK_IN_MAP]};
    b->changes_fd = saved_changes_open(b->home, true);
    if (b->changes_fd >= 0)
        change_file_load(b->changes_fd, b->saved, b->config->disk_count);
}

int backup_source_open(struct backup_source *source, const struct snapshot_home *home,
                       const struct machine_config *config, struct control_client *client,
                       bool is_for_replica, struct error *err)
{
    struct backup_reading *b = calloc(1, sizeof(*b));
    *source =
        (struct backup_source){.is_for_replica = is_for_replica, .variables_fd = -1, .reading = b};
    if (!b)
        return error_set(err, ENOMEM, "out of memory");
    *b = (struct backup_reading){.home = home,
                                 .config = config,
                                 .client = client,
                                 .changes_fd = -1,
                                 .blob = aligned_alloc(BLOCK_READER_BLOCK, BLOB)};
    struct block_files deleted[MACHINE_DISKS_LIMIT];
    memset(deleted, 0xff, sizeof(deleted)); // all -1
    if (client)
        running_disks_open_deleted(client, config, deleted);
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        b->disks[i] = (struct source_disk){.config = &config->disks[i],
                                           .files = deleted[i],
                                           .is_live = client && i < config->disk_count &&
                                                      !config->disks[i].read_only};
    int r = b->blob ? 0 : error_set(err, ENOMEM, "out of memory");
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        source->disks[i].is_deleted = running_disks_has_any(&deleted[i]);
        source->disks[i].why_omitted = backup_source_why_omitted(b, &b->disks[i]);
        if (!source->disks[i].why_omitted)
            r = backup_source_open_disk(&b->disks[i], client, is_for_replica, err);
        source->disks[i].size = b->disks[i].reader.size;
        source->disks[i].image_fd = b->disks[i].files.fds[BLOCK_IN_IMAGE];
        source->disks[i].map_fd = b->disks[i].files.fds[BLOCK_IN_MAP];
        source->disks[i].is_base_missing = b->disks[i].base_error.code;
        if (source->disks[i].map_fd >= 0)
            source->disks[i].base = config->disks[i].base;
    }
    if (!r && client)
        saved_changes_pass(home, client);
    else if (!r)
        backup_source_load_maps(b);
    return r;
}

void backup_source_close(struct backup_source *source)
{
    struct backup_reading *b = source->reading;
    if (!b)
        return;
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++) {
        block_reader_close(&b->disks[i].reader);
        block_files_close(&b->disks[i].files);
        block_changes_free(&b->disks[i].changes);
        change_map_free(b->saved[i].map);
    }
    cleanup_close(&b->changes_fd);
    cleanup_close(&source->variables_fd);
    free(b->blob);
    free(b);
    source->reading = NULL;
    source->variables_fd = -1;
}

// ---- planning ----

uint64_t backup_source_count_data(struct backup_source *source, unsigned disk)
{
    return source->disks[disk].is_base_missing
               ? 0
               : block_reader_count_data(&source->reading->disks[disk].reader);
}

int backup_source_set_changes(struct source_disk *disk, const struct change_map *map,
                              uint32_t since, struct error *err)
{
    block_changes_free(&disk->changes);
    if (block_changes_init(&disk->changes, disk->reader.size) != 0)
        return error_set(err, ENOMEM, "out of memory");
    if (map && since)
        change_map_collect(map, since, &disk->changes);
    return 0;
}

// A read-only disk needs no map: its point is its file's stamp.
static void backup_source_plan_read_only(struct backup_source_disk *result,
                                         const struct change_stamp *stamp, const char *since)
{
    snprintf(result->point, sizeof(result->point), "%" PRIx64 ".%" PRIx64 ".%" PRIx64 ".%" PRIx64,
             stamp->file.inode, stamp->file.size, stamp->file.ctime_ns, stamp->overlay);
    if (!stamp->file.ctime_ns)
        result->why_everything = change_loss_text(CHANGES_NO_FILE);
    else if (!since || strcmp(since, result->point) != 0)
        result->why_everything = "the read-only disk's file was modified or copied";
}

static int backup_source_plan_stopped(struct backup_source *source, unsigned index,
                                      const char *since, struct error *err)
{
    struct backup_source_disk *result = &source->disks[index];
    struct tracked_disk *saved = &source->reading->saved[index];
    if (!saved->map) {
        saved->map = change_map_create(result->size);
        if (!saved->map)
            return error_set_errno(err, errno, "cannot create a change map");
    }
    const uint32_t generation = change_map_find(saved->map, since);
    if (!generation)
        result->why_everything = change_loss_text(saved->loss);
    if (change_map_has_changes(saved->map, change_map_generation(saved->map)))
        change_map_advance(saved->map, false);
    change_map_point(saved->map, change_map_generation(saved->map), result->point);
    return backup_source_set_changes(&source->reading->disks[index], saved->map, generation, err);
}

int backup_source_plan(struct backup_source *source, unsigned index, const char *since,
                       struct error *err)
{
    struct backup_source_disk *result = &source->disks[index];
    struct source_disk *disk = &source->reading->disks[index];
    int r = 0;
    result->why_everything = NULL;
    if (disk->is_live && since) // the first round may be skipped
        snprintf(result->point, sizeof(result->point), "%s", since);
    if (disk->config->read_only)
        backup_source_plan_read_only(result, &disk->stamp, since);
    else
        r = disk->is_live ? source_running_plan(source, index, since, err)
                          : backup_source_plan_stopped(source, index, since, err);
    if (!since)
        result->why_everything = "the disk has no previous backup";
    disk->is_whole = result->why_everything != NULL;
    if (!r && disk->is_whole && result->is_base_missing)
        r = error_set(err, disk->base_error.code, "%s", disk->base_error.message);
    disk->is_planned = !r;
    return r;
}

bool backup_source_has_changes(const struct backup_source *source)
{
    const struct backup_reading *b = source->reading;
    for (unsigned i = 0; i < b->config->disk_count; i++)
        if (b->disks[i].is_whole || block_changes_bytes(&b->disks[i].changes))
            return true;
    return false;
}

// ---- reading ----

// Finds the next run of changed blocks from *offset on, within one word of the bitmap. Returns its
// length, or 0 at the end.
static uint64_t backup_source_next_blocks(struct source_disk *disk, uint64_t *offset)
{
    const uint64_t size = disk->reader.size;
    while (*offset < size) {
        const uint64_t word = block_changes_next(&disk->changes, *offset / BLOCK_CHANGES_WORD);
        if (word == disk->changes.word_count)
            break;
        *offset = MAX(*offset, word * BLOCK_CHANGES_WORD);
        uint64_t blocks = disk->changes.words[word] >> *offset / DIRTY_BLOCK_SIZE % 64, length = 0;
        for (; blocks && !(blocks & 1); blocks >>= 1)
            *offset += DIRTY_BLOCK_SIZE;
        for (; blocks & 1; blocks >>= 1)
            length += DIRTY_BLOCK_SIZE;
        if (length && *offset < size)
            return MIN(length, size - *offset);
        *offset = (word + 1) * BLOCK_CHANGES_WORD;
    }
    return 0;
}

// Like backup_source_next_blocks(), but skips the blocks of a missing base. A discard or a failed
// write marks those as changed, although the replica still has their contents.
static uint64_t backup_source_next_readable(struct source_disk *disk, uint64_t *offset)
{
    uint64_t length;
    bool is_in_overlay;
    for (; (length = backup_source_next_blocks(disk, offset)) && disk->base_error.code;
         *offset += length) {
        length = block_map_run(&disk->reader.layers->map, *offset, length, &is_in_overlay);
        if (is_in_overlay)
            break;
    }
    return length;
}

// Finds the next planned range from *offset on that is either all holes, or up to one blob with
// data. Returns its length, or 0 at the end.
static uint64_t backup_source_next(const struct backup_source *source, struct source_disk *disk,
                                   uint64_t *offset, bool *is_hole)
{
    const uint64_t size = disk->reader.size;
    if (!disk->is_whole && source->is_for_replica) {
        const uint64_t length = backup_source_next_readable(disk, offset);
        uint64_t data = *offset;
        *is_hole = length && !block_reader_find_data(&disk->reader, &data, *offset + length);
        return length;
    }
    if (!disk->is_whole && *offset < size) {
        const uint64_t word = block_changes_next(&disk->changes, *offset / BLOCK_CHANGES_WORD);
        *offset = word < disk->changes.word_count ? word * BLOCK_CHANGES_WORD / BLOB * BLOB : size;
    }
    if (*offset >= size)
        return 0;
    const uint64_t blob_end = MIN(*offset + BLOB, size);
    uint64_t data = *offset;
    if (block_reader_find_data(&disk->reader, &data, disk->is_whole ? size : blob_end))
        data = data / BLOB * BLOB;
    *is_hole = data > *offset;
    return (*is_hole ? data : blob_end) - *offset;
}

uint64_t backup_source_measure(struct backup_source *source)
{
    struct backup_reading *b = source->reading;
    uint64_t bytes = 0, length;
    bool is_hole;
    for (unsigned i = 0; i < b->config->disk_count; i++)
        for (uint64_t at = 0; (length = backup_source_next(source, &b->disks[i], &at, &is_hole));
             at += length)
            bytes += is_hole ? 0 : length;
    return bytes;
}

// Reads `length` bytes into b->blob, rounded up to whole blocks.
static int backup_source_read_range(struct backup_reading *b, unsigned index, uint64_t offset,
                                    uint64_t length, struct error *err)
{
    length = roundup(length, BLOCK_READER_BLOCK);
    const struct source_disk *disk = &b->disks[index];
    const int image = disk->files.fds[BLOCK_IN_IMAGE];
    // Direct I/O can't read the end of a file that isn't a whole block.
    const int flags = offset + length > disk->reader.size && disk->reader.size % BLOCK_READER_BLOCK
                          ? fcntl(image, F_GETFL)
                          : -1;
    if (flags >= 0 && flags & O_DIRECT) {
        fcntl(image, F_SETFL, flags & ~O_DIRECT);
        posix_fadvise(image, (off_t)offset, 0, POSIX_FADV_DONTNEED);
    }
    int r = block_reader_read(&disk->reader, b->blob, length, offset);
    if (flags >= 0)
        fcntl(image, F_SETFL, flags);
    return r ? error_set_errno(err, -r, "cannot read disk '%s'", disk->config->path) : 0;
}

int backup_source_read(struct backup_source *source, unsigned index, uint64_t offset,
                       const uint8_t **data, struct error *err)
{
    *data = source->reading->blob;
    return backup_source_read_range(source->reading, index, offset, BLOB, err);
}

static int backup_source_put_blob(struct backup_source *source, unsigned index, uint64_t offset,
                                  uint64_t length, struct error *err)
{
    const struct backup_source_options *options = source->reading->options;
    const uint8_t *data = source->reading->blob;
    int r = source_running_poll(source, err);
    if (!r)
        r = backup_source_read_range(source->reading, index, offset, length, err);
    source->read_bytes += length;
    source->planned_bytes = MAX(source->planned_bytes, source->read_bytes);
    return r ? r
             : options->put(options->opaque, index, offset,
                            bytes_are_zero(data, length) ? NULL : data, length, err);
}

int backup_source_round(struct backup_source *source, struct error *err)
{
    struct backup_reading *b = source->reading;
    uint64_t length;
    bool is_hole;
    int r = 0;
    source->rounds++;
    source->planned_bytes = source->read_bytes + backup_source_measure(source);
    for (unsigned i = 0; i < b->config->disk_count; i++) {
        struct source_disk *disk = &b->disks[i];
        for (uint64_t at = 0; !r && (length = backup_source_next(source, disk, &at, &is_hole));
             at += length)
            r = is_hole ? b->options->put(b->options->opaque, i, at, NULL, length, err)
                        : backup_source_put_blob(source, i, at, length, err);
        disk->is_whole = false;
        block_changes_free(&disk->changes);
        if (disk->is_live)
            memcpy(source->disks[i].point, disk->next_point, sizeof(disk->next_point));
    }
    return r;
}

// ---- the whole backup ----

// Locks are only advice to other programs.
static int backup_source_check_unchanged(const struct backup_reading *b, struct error *err)
{
    for (const struct source_disk *disk = b->disks; disk < b->disks + b->config->disk_count;
         disk++) {
        if (!disk->stamp.file.ctime_ns)
            continue;
        const struct change_stamp now = backup_source_stamp(disk);
        if (!change_stamp_matches(&disk->stamp, &now))
            return error_set(err, EAGAIN,
                             "another program modified disk '%s' during the backup. Try again",
                             disk->config->path);
    }
    return 0;
}

// Two backups may save at the same time. Then one map is lost, or the file's checksum is wrong.
static int backup_source_save_maps(const struct backup_reading *b, struct error *err)
{
    int r = backup_source_check_unchanged(b, err);
    if (r || b->changes_fd < 0)
        return r;
    // Without the file, the next backup reads everything.
    const bool is_saved = change_file_save(b->changes_fd, b->saved, b->config->disk_count) == 0;
    r = backup_source_check_unchanged(b, err);
    if ((r || !is_saved) && ftruncate(b->changes_fd, 0) != 0 && !r)
        r = error_set_errno(err, errno, "cannot save the change maps");
    return r;
}

static int backup_source_copy_stopped(struct backup_source *source, struct error *err)
{
    const char *path = source->reading->config->firmware_vars;
    const int fd = path ? path_open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0) : -ENOENT;
    if (fd < 0 && fd != -ENOENT)
        return error_set_errno(err, -fd, "cannot read UEFI variables from '%s'", path);
    source->variables_fd = MAX(fd, -1);
    int r = backup_source_save_maps(source->reading, err);
    return r ? r : backup_source_round(source, err);
}

int backup_source_copy(struct backup_source *source, const struct backup_source_options *options,
                       struct error *err)
{
    struct backup_reading *b = source->reading;
    b->options = options;
    if (!source->is_for_replica)
        backup_priority_yield();
    int r = b->client ? source_running_copy(source, err) : backup_source_copy_stopped(source, err);
    return r ? r : backup_source_check_unchanged(b, err);
}

int backup_source_distrust(struct backup_source *source, unsigned index, struct error *err)
{
    struct backup_reading *b = source->reading;
    if (b->disks[index].config->read_only)
        return 0;
    if (b->client)
        return source_running_distrust(source, index, err);
    change_map_free(b->saved[index].map);
    b->saved[index].map = NULL;
    b->saved[index].loss = CHANGES_WRONG;
    return backup_source_save_maps(b, err);
}
