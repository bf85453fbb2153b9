#include "programs/libvirt/storage/volume.h"

#include <fcntl.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/path_links.h"
#include "devices/block/block_overlay.h"
#include "devices/block/overlay_mark.h"
#include "host/images/image_format.h"
#include "host/machines/saved_machine.h"
#include "programs/libvirt/xml_take.h"

int storage_open(struct libvirt_call *call, bool lock, struct storage *storage)
{
    storage->call = call;
    return storage_pools_open(call, false, &storage->pools)
               ?: saved_machine_inventory(call->runtime_dir, NULL,
                                          INVENTORY_EVERYTHING | (lock ? INVENTORY_LOCK : 0),
                                          &storage->inventory, call->err);
}

void storage_close(struct storage *storage)
{
    inventory_close(&storage->inventory);
    storage_pools_close(&storage->pools);
}

// Returns the entry of a machine whose configuration has the file, or NULL. A writer comes first.
static const struct inventory_disk *storage_find_disk(const struct storage *storage,
                                                      const char *path)
{
    const struct inventory_disk *found = NULL;
    for (size_t i = 0; i < storage->inventory.machine_count; i++) {
        const struct inventory_machine *machine = &storage->inventory.machines[i];
        const struct inventory_disk *disk = inventory_find_file(machine, path);
        if (disk && (disk->number >= 0 || inventory_is_plugged(machine, disk)) &&
            (!found || found->read_only))
            found = disk;
    }
    return found;
}

// ---- files ----

void volume_path(const json_t *pool, const char *name, char out[PATH_MAX])
{
    const char *directory = json_field_text(pool, "path");
    if (strchr(name, '/') ||
        snprintf(out, PATH_MAX, "%s/%s", strcmp(directory, "/") ? directory : "", name) >= PATH_MAX)
        *out = 0;
}

bool volume_is_companion(const char *path)
{
    static const char *const companions[] = {".map", ".epoch", ".ferry-digest", ".ferry-backing",
                                             NULL};
    const char *dot = strrchr(path, '.');
    for (const char *const *suffix = companions; dot && *suffix; suffix++) {
        auto_free char *disk = strcmp(dot, *suffix) ? NULL : strndup(path, (size_t)(dot - path));
        if (disk && access(disk, F_OK) == 0)
            return suffix != companions || access(path, F_OK) != 0 || block_overlay_has_map(disk);
    }
    return false;
}

bool volume_exists(const char *path)
{
    struct stat st;
    char resolved[PATH_MAX];
    json_auto_t *utf8 = json_string(path);
    return utf8 && *path && path_links_resolve(path, resolved, NULL, &(struct error){0}) == 0 &&
           !volume_is_companion(path) && stat(resolved, &st) == 0 && S_ISREG(st.st_mode);
}

// ---- formats ----

// Another file may take the name, and even the inode's number.
static json_t *volume_identify_file(const char *path)
{
    struct statx st;
    if (statx(AT_FDCWD, path, 0, STATX_INO | STATX_BTIME, &st) != 0)
        return NULL;
    return json_sprintf("%llu-%lld.%u", st.stx_ino, st.stx_btime.tv_sec, st.stx_btime.tv_nsec);
}

int volume_record_format(struct libvirt_call *call, const char *path, enum volume_format format,
                         const char *backing)
{
    auto_pools struct storage_pools pools = {0};
    int r = storage_pools_open(call, true, &pools);
    json_t *pool = storage_pools_find_file(&pools, path);
    if (r || !pool)
        return r;
    json_object_update_missing_new(pool, json_pack("{s:{}}", "formats"));
    json_t *formats = json_object_get(pool, "formats");
    json_object_del(formats, basename(path));
    json_t *file = volume_identify_file(path),
           *is_qcow2 = format == VOLUME_UNKNOWN ? NULL : json_boolean(format == VOLUME_QCOW2);
    if (file)
        json_object_set_new(
            formats, basename(path),
            json_pack("{s:o, s:o*, s:s*}", "file", file, "qcow2", is_qcow2, "backing", backing));
    return storage_pools_save(call, &pools);
}

// Returns what volume_record_format() has recorded about this very file, or NULL.
static const json_t *volume_find_record(const struct storage *storage, const char *path)
{
    const json_t *pool = storage_pools_find_file(&storage->pools, path),
                 *record = json_object_get(json_object_get(pool, "formats"), basename(path));
    json_auto_t *file = volume_identify_file(path);
    return json_equal(file, json_object_get(record, "file")) ? record : NULL;
}

enum volume_format volume_declared_format(const struct storage *storage, const char *path)
{
    const struct inventory_disk *disk = storage_find_disk(storage, path);
    if (disk)
        return disk->backing ? VOLUME_QCOW2 : VOLUME_RAW;
    const json_t *record = volume_find_record(storage, path);
    if (!json_object_get(record, "qcow2"))
        return VOLUME_UNKNOWN;
    return json_field_flag(record, "qcow2") ? VOLUME_QCOW2 : VOLUME_RAW;
}

// Whether the file is meant to be a qcow2 image, whatever it contains now.
static bool volume_is_meant_as_qcow2(const struct storage *storage, const char *path)
{
    const enum volume_format format = volume_declared_format(storage, path);
    return format == VOLUME_QCOW2 ||
           (format == VOLUME_UNKNOWN && strcmp(strrchr(path, '.') ?: "", ".qcow2") == 0);
}

void volume_describe(const struct storage *storage, const char *path, struct storage_volume *volume)
{
    *volume = (struct storage_volume){.pool = storage_pools_find_file(&storage->pools, path),
                                      .format = volume_declared_format(storage, path)};
    snprintf(volume->path, sizeof(volume->path), "%s", path);
    if (stat(path, &volume->st) != 0 || volume->format == VOLUME_RAW ||
        qcow2_chain_peek(path, &volume->header, volume->backing, &(struct error){0}) != 0)
        volume->format = VOLUME_RAW;
    else if (volume_is_meant_as_qcow2(storage, path))
        volume->format = VOLUME_QCOW2;
    volume->capacity = volume->format == VOLUME_QCOW2
                           ? volume->header.size
                           : overlay_mark_subtract(path, (uint64_t)volume->st.st_size);
}

int volume_find(const struct storage *storage, const char *pool_name, const char *name,
                struct storage_volume *volume)
{
    char path[PATH_MAX];
    const json_t *pool = storage_pools_find_active(storage->call, &storage->pools, pool_name);
    if (!pool)
        return -EINVAL;
    volume_path(pool, name, path);
    volume_describe(storage, path, volume);
    return volume_exists(path) ? 0
                               : libvirt_fail(storage->call, LIBVIRT_NO_VOLUME,
                                              "no storage vol with matching name '%s'", name);
}

int volume_open_argument(struct libvirt_call *call, bool lock, struct storage *storage,
                         struct storage_volume *volume)
{
    return storage_open(call, lock, storage)
               ?: volume_find(storage, call->arguments[0].owner, call->arguments[0].text, volume);
}

int volume_reply(struct libvirt_call *call, const json_t *pool, const char *path)
{
    xdr_put_string(call->reply, json_field_text(pool, "name"));
    xdr_put_string(call->reply, basename(path));
    return libvirt_reply_text(call, path);
}

// ---- backing files ----

// A header is a claim: a downloaded file could name the disk of another domain. The host grants it
// if a client has created the volume `above` with this backing file, or if the file is
// write-protected, as base images are.
static bool volume_is_granted(const struct storage *storage, const char *above, const char *path)
{
    struct stat st;
    return inventory_is_same_file(path,
                                  json_field_text(volume_find_record(storage, above), "backing")) ||
           (stat(path, &st) == 0 && !(st.st_mode & 0222));
}

// libvirt follows any header, so XML seldom names backing files. ferry follows a header only to a
// disk image in a pool or beside the disk, to which no machine writes.
static bool volume_is_base_image(const struct storage *storage, const char *top, const char *path)
{
    auto_free char *directory = strndup(path, (size_t)(basename(path) - path));
    auto_free char *top_directory = strndup(top, (size_t)(basename(top) - top));
    const struct inventory_disk *disk = storage_find_disk(storage, path);
    if (!directory || !volume_exists(path) || (disk && !disk->read_only) ||
        (!inventory_is_same_file(directory, top_directory) &&
         !storage_pools_find_file(&storage->pools, path)))
        return false;
    struct boot_disk found;
    enum image_format format;
    auto_close int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
    return disk || volume_find_record(storage, path) ||
           qcow2_header_read(fd, &(struct qcow2_header){0}, NULL) == 0 ||
           (image_format_find_in_file(fd, &found, &format, NULL) == 0 &&
            format == IMAGE_FORMAT_RAW);
}

int volume_allow_backing(const struct storage *storage, struct disk_config *disk)
{
    const struct inventory_disk *known = storage_find_disk(storage, disk->path);
    struct qcow2_header header = {.backing_format = "qcow2"};
    char above[PATH_MAX], path[PATH_MAX], backing[PATH_MAX];
    int r = 0;
    // A detached disk keeps what it was allowed, unless the file has changed since.
    for (size_t i = 0; i < storage->inventory.machine_count && !known; i++) {
        known = inventory_find_file(&storage->inventory.machines[i], disk->path);
        if (known && disk_stamp_compare(&known->stamp, disk->path) != DISK_UNCHANGED)
            known = NULL;
    }
    if (known && known->backing) {
        for (size_t i = 0; i < json_array_size(known->backing) && !r; i++)
            r = disk_config_allow_backing(
                disk, json_string_value(json_array_get(known->backing, i)), storage->call->err);
        return r;
    }
    snprintf(path, sizeof(path), "%s", disk->path);
    // Whoever opens the disk reports missing files and loops.
    for (unsigned depth = 0; depth < QCOW2_CHAIN_LIMIT && !r; depth++) {
        strcpy(above, path);
        if (strcmp(header.backing_format, "qcow2") != 0 ||
            qcow2_chain_peek(path, &header, backing, &(struct error){0}) != 0 ||
            access(backing, F_OK) != 0)
            break;
        // A guest may have replaced the backing file in its shared folder by a link.
        if (path_links_resolve(backing, path, NULL, storage->call->err) != 0)
            return -storage->call->err->code;
        r = volume_is_granted(storage, above, path) &&
                    volume_is_base_image(storage, disk->path, path)
                ? disk_config_allow_backing(disk, path, storage->call->err)
                : libvirt_fail(storage->call, LIBVIRT_DENIED,
                               "cannot use '%s' because its backing file '%s' isn't an unused, "
                               "write-protected (chmod a-w) disk image in a pool. To let the guest "
                               "read it anyway, list it in the disk's <backingStore>",
                               disk->path, path);
    }
    return r;
}

// ---- the disks of domains ----

static int storage_resolve_disk(const struct storage *storage, struct disk_config *disk,
                                const struct disk_source *source)
{
    struct storage_volume volume;
    const bool is_untyped = source->is_untyped;
    if (!source->pool)
        volume_describe(storage, disk->path, &volume);
    else if (volume_find(storage, source->pool, source->volume, &volume) != 0 ||
             machine_config_set_text(&disk->path, volume.path, storage->call->err) != 0)
        return libvirt_fail(storage->call, storage->call->code,
                            "%s. Create it, or use <source file>", storage->call->err->message);
    if (S_ISFIFO(volume.st.st_mode)) // opening it would block, with the domain's lock held
        return error_set(storage->call->err, EINVAL, "'%s' is not a regular file or block device",
                         volume.path);
    // A guest that got such a file as a raw disk could write the header for the next definition.
    if (is_untyped && *volume.path == '/' && volume_is_meant_as_qcow2(storage, volume.path))
        disk->is_qcow2 = true;
    if (!disk->base) // otherwise <backingStore> has the format
        disk->is_raw = !disk->is_qcow2;
    if (is_untyped && volume.format == VOLUME_UNKNOWN)
        return libvirt_fail(
            storage->call, LIBVIRT_UNSUPPORTED_XML,
            "refusing to guess the format of '%s' because a guest could have forged its qcow2 "
            "header. Specify <driver type='qcow2'/> or 'raw' (virt-install: format=qcow2)",
            volume.path);
    return 0;
}

static void storage_note_old_copy(const struct storage *storage, const char *path, json_t *messages)
{
    for (size_t i = 0; i < storage->inventory.machine_count; i++) {
        const struct inventory_disk *disk =
            inventory_find_file(&storage->inventory.machines[i], path);
        if (disk && disk->state == DISK_STATE_OLD && !disk->is_forgotten && !disk->is_missing)
            xml_note(messages,
                     "'%s' is an old copy that's missing changes made on another host (see `ferry "
                     "disk ls`)",
                     path);
    }
}

int storage_resolve_disks(struct libvirt_call *call, struct machine_config *config,
                          const struct disk_source *sources, json_t *messages)
{
    auto_storage struct storage storage = {0};
    int r = config->disk_count ? storage_open(call, false, &storage) : 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        r = storage_resolve_disk(&storage, &config->disks[i], &sources[config->disks[i].number]);
        storage_note_old_copy(&storage, config->disks[i].path, messages);
    }
    return r;
}

const char *storage_trim_backing(struct disk_config *disk)
{
    auto_chain struct qcow2_chain chain = {0};
    struct disk_config all = *disk; // has the strings from now on, unless the chain can't be opened
    struct error ignored = {0};
    all.read_only = true;
    if (!disk->is_qcow2 || !disk->backing[0] || qcow2_chain_open(&chain, &all, false, &ignored))
        return NULL;
    memset(disk->backing, 0, sizeof(disk->backing));
    for (unsigned i = 1; i < chain.count; i++)
        disk_config_allow_backing(disk, chain.layers[i].path, &ignored);
    disk_config_clear_backing(&all);
    return chain.layers[chain.count - 1].is_raw ? "raw" : "qcow2";
}

int storage_complete_disks(struct libvirt_call *call, struct machine_config *config, unsigned known)
{
    auto_storage struct storage storage = {0};
    int r = config->disk_count ? storage_open(call, false, &storage) : 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        struct disk_config *disk = &config->disks[i];
        if (!disk->is_qcow2 || known >> i & 1)
            continue;
        // virt-clone defines a copy with the original's <backingStore>, and then makes a volume
        // without a backing file.
        if (storage_pools_find_file(&storage.pools, disk->path) && !volume_exists(disk->path))
            disk_config_clear_backing(disk);
        else if (disk->backing[0])
            storage_trim_backing(disk);
        else
            r = volume_allow_backing(&storage, disk);
    }
    return r;
}
