#include "host/snapshots/snapshot_source.h"

#include <fcntl.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/files/free_space.h"
#include "base/files/regular_file.h"
#include "base/json_fields.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files.h"
#include "host/snapshots/snapshot_tree.h"
#include "host/snapshots/snapshots_internal.h"
#include "vmm/config/path_rules.h"
#include "vmm/cpu/cpu_model.h"

int snapshot_source_open(struct snapshot_source *source, const struct snapshot_home *home,
                         const char *name, struct error *err)
{
    *source = (struct snapshot_source){.home = *home, .name = name, .snapshots = -1, .lock = -1};
    if (!snapshot_is_saved(home, name))
        return snapshots_refuse_unknown(home->machine, name, err);
    source->snapshots = snapshots_open(home, false, err);
    source->lock = source->snapshots < 0 ? source->snapshots
                                         : snapshot_tree_lock(source->snapshots, LOCK_SH, err);
    if (source->lock < 0)
        return source->lock;
    source->record = snapshot_read(home, name, &source->then, err);
    if (!source->record)
        return -err->code;
    const json_t *next = json_object_get(source->record, "next");
    int r = next ? machine_config_read(&source->next, next, ORIGIN_HOST, err)
                 : machine_config_copy(&source->next, &source->then, err);
    if (r)
        return r;
    source->has_memory = json_field_flag(source->record, "memory");
    // Never trust a record's paths in a cluster, because guests may be able to write to the pool.
    source->has_own_paths = !home->config && json_field_flag(source->record, "own_paths");
    r = snapshots_read_config(home, &source->present, err);
    if (!r && snapshot_source_forbids_cpu(source, source->next.cpu_model))
        r = cpu_model_set_nested(&source->next.cpu_model, false, err);
    return r;
}

bool snapshot_source_forbids_cpu(const struct snapshot_source *source, const char *cpu_model)
{
    return !source->home.config && !source->has_own_paths && cpu_model_is_nested(cpu_model) &&
           !cpu_model_is_nested(source->present.cpu_model);
}

void snapshot_source_close(struct snapshot_source *source)
{
    snapshot_tree_unlock(source->lock);
    cleanup_close(&source->snapshots);
    json_decref(source->record);
    machine_config_free(&source->then);
    machine_config_free(&source->next);
    machine_config_free(&source->present);
}

bool snapshot_is_same_disk(const struct snapshot_home *home, const struct disk_config *then,
                           const struct disk_config *now)
{
    if (disk_identity_is_set(&then->identity) && disk_identity_is_set(&now->identity))
        return disk_identity_same_disk(&then->identity, &now->identity);
    // The hosts of a cluster may mount a pool at different paths.
    return home->config ? then->number == now->number &&
                              strcmp(basename(then->path), basename(now->path)) == 0
                        : strcmp(then->path, now->path) == 0;
}

const struct disk_config *snapshot_source_find_disk(const struct snapshot_source *source,
                                                    const struct disk_config *then)
{
    for (unsigned i = 0; i < source->present.disk_count; i++)
        if (snapshot_is_same_disk(&source->home, then, &source->present.disks[i]))
            return &source->present.disks[i];
    return NULL;
}

bool snapshot_source_has_variables(const struct snapshot_source *source)
{
    const char *path = source->then.firmware_vars;
    return path && snapshot_find_file(source->record, path, NULL) >= 0;
}

// A migration gives the file another name, so its contents decide: the label of the ISO 9660
// volume, and the machine's UUID.
bool snapshot_source_is_seed(const struct snapshot_source *source, const struct disk_config *disk)
{
    return snapshot_disk_is_seed(disk, &source->present.uuid);
}

bool snapshot_disk_is_seed(const struct disk_config *disk, const struct uuid *machine)
{
    enum { LABEL_AT = 16 * 2048 + 40, HEAD = 64 << 10 };
    char uuid[UUID_TEXT_SIZE];
    auto_free char *head = calloc(1, HEAD);
    auto_close int fd = path_open(disk->path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
    uuid_format(machine, uuid);
    return head && file_range_read(fd, head, HEAD, 0) > 0 &&
           memcmp(head + LABEL_AT, "CIDATA", 6) == 0 && memmem(head, HEAD, uuid, strlen(uuid));
}

// ---- files ----

static int source_explain(const struct snapshot_source *source, const char *path, int result,
                          struct error *err)
{
    return result ? error_prefix(err, "cannot extract '%s' from snapshot '%s'", path, source->name)
                  : 0;
}

// Writes `contents` to a new file, with the modification time that `path` had in the snapshot.
static int source_write_file(const struct snapshot_source *source, const char *path,
                             struct snapshot_layers *contents, const char *to, struct error *err)
{
    const json_t *entry = json_list_find(json_object_get(source->record, "files"), "path", path);
    const int r = snapshots_write_file(contents, to, json_field_number(entry, "changed_ns"), err);
    return source_explain(source, path, r, err);
}

int snapshot_source_copy_file(const struct snapshot_source *source, const char *path,
                              const char *to, struct error *err)
{
    auto_layers struct snapshot_layers file = {0};
    const int r = snapshot_tree_open(source->snapshots, source->name, path, &file, err);
    return r ? r : source_write_file(source, path, &file, to, err);
}

int snapshot_source_read_file(const struct snapshot_source *source, const char *path, int to,
                              struct error *err)
{
    auto_layers struct snapshot_layers file = {0};
    const int r = snapshot_tree_open(source->snapshots, source->name, path, &file, err);
    return r ? r : source_explain(source, path, snapshot_layers_extract(&file, to, err), err);
}

int snapshot_source_open_state(const struct snapshot_source *source, struct snapshot_layers *state,
                               struct error *err)
{
    auto_close int dir = snapshot_tree_open_directory(source->snapshots, source->name);
    int fd = dir < 0 ? dir : regular_file_open(dir, "state");
    int r = fd < 0 ? error_set_errno(err, -fd, "cannot open file 'state'")
                   : block_reader_add(&state->reader, fd, -1, "state", err);
    return r ? r
             : snapshot_tree_load_sums(dir, "state.sums", json_object_get(source->record, "state"),
                                       state, err);
}

int snapshot_source_check_state(const struct snapshot_source *source, struct error *err)
{
    auto_layers struct snapshot_layers state = {0};
    if (snapshot_source_open_state(source, &state, err) || snapshot_layers_extract(&state, -1, err))
        return error_prefix(err, "cannot read memory from snapshot '%s'", source->name);
    return 0;
}

// ---- disks ----

struct source_overlay {
    char map_path[PATH_MAX];
    int map, base_fd;
    const char *base; // NULL: the disk is not an overlay
    bool is_detached; // a cluster's machine no longer has this base in its configuration
};

static void source_overlay_close(struct source_overlay *overlay)
{
    cleanup_close(&overlay->map);
    cleanup_close(&overlay->base_fd);
}
#define auto_overlay __attribute__((cleanup(source_overlay_close)))

// The base may have moved since the snapshot. The map's header identifies the right file.
static int source_find_base(const struct snapshot_source *source, const struct disk_config *then,
                            struct block_map_header *header, struct source_overlay *overlay,
                            struct error *err)
{
    const struct disk_config *now = snapshot_source_find_disk(source, then);
    const struct block_file_config config = {.read_only = true};
    struct error why = {0};
    error_set(
        &why, ESTALE,
        "this overlay's backing file is no longer attached. Reattach the disk with ',base=IMAGE'");
    overlay->base = now ? now->base : NULL;
    if (overlay->base)
        overlay->base_fd = block_overlay_open_base(then->path, now->base, header, &config, &why);
    struct error *reason = overlay->base ? &(struct error){0} : &why;
    if (overlay->base_fd < 0 && then->base && !source->home.config) {
        overlay->base = then->base;
        overlay->base_fd = block_overlay_open_base(then->path, then->base, header, &config, reason);
    }
    // In a cluster, anyone who can write to the pool can forge then->base, so only try the bases
    // from the machine's record. The one with the same name explains a failure best.
    json_t *rules = source->home.config ? source->home.config->path_rules : NULL, *length;
    const char *key, *name = basename(then->base ?: "");
    json_object_foreach (rules, key, length) {
        const char *base = path_rules_base_of(key);
        if (overlay->base_fd >= 0 || !base)
            continue;
        if (path_confine(base, (size_t)json_integer_value(length)))
            return error_set(err, ENOMEM, "out of memory");
        overlay->base = base;
        overlay->is_detached = true;
        overlay->base_fd = block_overlay_open_base(
            then->path, base, header, &config,
            strcmp(basename(base), name) == 0 ? reason : &(struct error){0});
    }
    return overlay->base_fd < 0 ? error_set(err, why.code, "%s", why.message) : 0;
}

// Checks a disk's map and base, if it has them.
static int source_open_overlay(const struct snapshot_source *source, const struct disk_config *then,
                               struct source_overlay *overlay, struct error *err)
{
    auto_layers struct snapshot_layers map = {0};
    struct block_map_header header;
    *overlay = (struct source_overlay){.map = -1, .base_fd = -1};
    if (block_overlay_map_path(then->path, overlay->map_path) != 0)
        return error_set(err, ENAMETOOLONG, "snapshot '%s' has corrupt metadata", source->name);
    if (!then->base && snapshot_find_file(source->record, overlay->map_path, NULL) < 0)
        return 0;
    int r = snapshot_tree_open(source->snapshots, source->name, overlay->map_path, &map, err);
    if (r)
        return r;
    overlay->map = memfd_create("map", MFD_CLOEXEC);
    r = overlay->map < 0 ? error_set_errno(err, errno, "cannot read its map")
                         : snapshot_layers_extract(&map, overlay->map, err);
    if (!r)
        r = block_map_read_header(overlay->map, overlay->map_path, &header, err);
    if (!r && header.kind == BLOCK_MAP_OVERLAY)
        r = source_find_base(source, then, &header, overlay, err);
    return source_explain(source, then->path, r, err);
}

// Writes a standalone copy of a disk, which includes the contents of its base.
static int source_flatten_disk(const struct snapshot_source *source, const struct disk_config *then,
                               const char *to, struct error *err)
{
    auto_layers struct snapshot_layers flat = {0};
    const int r = snapshot_source_open_disk(source, then, true, &flat.reader, err);
    return r ? r : source_write_file(source, then->path, &flat, to, err);
}

int snapshot_source_copy_disk(const struct snapshot_source *source, const struct disk_config *then,
                              const char *to, const char *map_to, const char **base,
                              struct error *err)
{
    auto_overlay struct source_overlay overlay;
    int r = source_open_overlay(source, then, &overlay, err);
    *base = overlay.is_detached ? NULL : overlay.base;
    if (!r && !to)
        return snapshot_source_read_file(source, then->path, -1, err);
    if (!r && overlay.is_detached)
        return source_flatten_disk(source, then, to, err);
    if (!r && overlay.base)
        r = snapshot_source_copy_file(source, overlay.map_path, map_to, err);
    return r ? r : snapshot_source_copy_file(source, then->path, to, err);
}

int snapshot_source_open_disk(const struct snapshot_source *source, const struct disk_config *then,
                              bool check, struct block_reader *reader, struct error *err)
{
    auto_layers struct snapshot_layers image = {0};
    auto_overlay struct source_overlay overlay;
    int r = source_open_overlay(source, then, &overlay, err);
    if (!r)
        r = snapshot_tree_open(source->snapshots, source->name, then->path, &image, err);
    if (!r && check)
        r = source_explain(source, then->path, snapshot_layers_extract(&image, -1, err), err);
    if (!r && overlay.base) {
        r = block_reader_add_base(&image.reader, overlay.base_fd, overlay.map, overlay.map_path,
                                  err);
        overlay.base_fd = -1;
    }
    if (r)
        return r;
    *reader = image.reader;
    image.reader = (struct block_reader){0};
    return 0;
}

int snapshot_verify(const struct snapshot_home *home, const char *name, struct error *err)
{
    auto_source struct snapshot_source source;
    int r = snapshot_source_open(&source, home, name, err);
    for (unsigned i = 0; !r && i < source.then.disk_count; i++) {
        struct block_reader disk = {0};
        if (!source.then.disks[i].read_only)
            r = snapshot_source_open_disk(&source, &source.then.disks[i], true, &disk, err);
        block_reader_close(&disk);
    }
    if (!r && snapshot_source_has_variables(&source))
        r = snapshot_source_read_file(&source, source.then.firmware_vars, -1, err);
    if (!r && source.has_memory)
        r = snapshot_source_check_state(&source, err);
    if (r)
        return r;
    const json_t *file = json_array_get(json_object_get(source.record, "files"), 0);
    return file ? json_object_get(file, "sums") != NULL
                : !source.has_memory || json_object_get(source.record, "state");
}

// Returns the bytes that the restored image of a disk takes in the directory `dir`. Errors are left
// to the copy.
static uint64_t source_measure_disk(const struct snapshot_source *source,
                                    const struct disk_config *then, int dir)
{
    auto_layers struct snapshot_layers image = {0};
    auto_overlay struct source_overlay overlay;
    struct block_reader *reader = &image.reader;
    struct error ignored = {0};
    if (source_open_overlay(source, then, &overlay, &ignored))
        return 0;
    const int r =
        overlay.is_detached
            ? snapshot_source_open_disk(source, then, false, reader, &ignored)
            : snapshot_tree_open(source->snapshots, source->name, then->path, &image, &ignored);
    if (r || (reader->count == 1 && disk_files_can_share(reader->layers[0].fd, dir)))
        return 0;
    return block_reader_count_data(reader);
}

int snapshot_source_check_space(const struct snapshot_source *source,
                                const struct disk_config *const *from,
                                const struct machine_config *config, struct error *err)
{
    uint64_t bytes[MACHINE_DISKS_LIMIT] = {0};
    dev_t devices[MACHINE_DISKS_LIMIT] = {0};
    for (unsigned i = 0; i < config->disk_count; i++) {
        const char *path = config->disks[i].path, *name;
        struct free_space space;
        struct stat st;
        auto_close int dir = from[i] ? path_open_parent(path, &name) : -1;
        if (dir < 0 || fstat(dir, &st) != 0 || free_space_measure(dir, NULL, &space) != 0)
            continue;
        devices[i] = st.st_dev;
        bytes[i] = source_measure_disk(source, from[i], dir);
        uint64_t needed = 0;
        for (unsigned k = 0; k <= i; k++)
            needed += devices[k] == devices[i] ? bytes[k] : 0;
        const uint64_t available = space.available;
        if (needed > available)
            return error_set(err, ENOSPC,
                             "not enough space: the restore needs %llu MiB, but only %llu MiB is "
                             "free on the file system containing '%s'",
                             (unsigned long long)((needed + (1 << 20) - 1) >> 20),
                             (unsigned long long)(available >> 20), path);
    }
    return 0;
}
