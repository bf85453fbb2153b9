// The procedures that create, copy, change and delete volumes.
#include <fcntl.h>
#include <inttypes.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/process/run_program.h"
#include "host/disks/disk_files.h"
#include "host/images/image_format.h"
#include "host/images/import/appliance_rules.h"
#include "host/images/sparse.h"
#include "host/snapshots/disk_export.h"
#include "programs/libvirt/procedures.h"
#include "programs/libvirt/rpc/stream.h"
#include "programs/libvirt/storage/volume.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/disks/foreign_file.h"
#include "vmm/qcow2/qcow2_helper.h"

enum { RESIZE_ALLOCATE = 1, RESIZE_DELTA = 2, RESIZE_SHRINK = 4, STREAM_SPARSE = 1 };
enum { CREATE_HINTS = 7 }; // preallocate metadata, use a reflink, validate

// ---- what may change ----

// Finds the overlays that no machine has yet.
static int volume_check_no_overlay(const struct storage *storage, const json_t *pool,
                                   const char *path)
{
    auto_free char **names = directory_names(AT_FDCWD, json_field_text(pool, "path"));
    struct storage_volume other;
    for (char **name = names, each[PATH_MAX]; name && *name; name++) {
        volume_path(pool, *name, each);
        if (!volume_exists(each) || inventory_is_same_file(path, each))
            continue;
        volume_describe(storage, each, &other);
        if (inventory_is_same_file(path, other.backing))
            return error_set(storage->call->err, EBUSY,
                             "'%s' is the backing file for '%s'. Delete that volume first", path,
                             each);
    }
    return 0;
}

// Fails if other disks are made of the file's contents, or if the file isn't the user's.
static int volume_check_changeable(const struct storage *storage, const char *path)
{
    struct error *err = storage->call->err;
    if (disk_epoch_exists(path))
        return error_set(err, EPERM, "'%s' belongs to a cluster machine", path);
    for (size_t i = 0; i < storage->inventory.machine_count; i++)
        if (inventory_is_inside(&storage->inventory.machines[i], path))
            return error_set(err, EPERM,
                             "'%s' belongs to machine '%s'. Use `ferry disk` or `ferry rm` instead",
                             path, storage->inventory.machines[i].name);
    int r = inventory_check_not_base(&storage->inventory, path, err);
    for (size_t i = 0; i < json_array_size(storage->pools.all) && !r; i++)
        r = volume_check_no_overlay(storage, json_array_get(storage->pools.all, i), path);
    return r;
}

// Returns a descriptor whose lock keeps machines of ferry and QEMU away, or -errno with a message.
static int volume_claim(const struct storage *storage, const char *path, bool writes)
{
    const int r = writes ? volume_check_changeable(storage, path) : 0;
    return r ?: foreign_file_open(path, writes, storage->call->err);
}

static int volume_refuse_unknown(const struct storage_volume *volume, struct error *err)
{
    return error_set(err, EINVAL,
                     "refusing to guess the format of '%s' because a guest could have forged its "
                     "qcow2 header. Attach it to a domain with an explicit format, or rename it to "
                     "NAME.qcow2 (for a virt-install backing file, add backing_format=qcow2)",
                     volume->path);
}

// ---- new volumes ----

struct new_volume {
    const struct storage *storage;
    uint64_t capacity, allocation;
    enum volume_format format;
    const char *backing, *backing_format; // NULL: none
    const struct storage_volume *source;  // NULL: the volume is empty
    bool converts;                        // the source's contents are written as a raw file first
};

static int new_volume_read_backing(struct new_volume *volume, const struct xml_node *node)
{
    struct libvirt_call *call = volume->storage->call;
    struct storage_volume base;
    volume->backing = xml_take_text(node, "path");
    if (volume->format != VOLUME_QCOW2 || !xml_take_if(node, "format/@type", "|raw|qcow2"))
        return libvirt_fail(
            call, LIBVIRT_UNSUPPORTED_XML,
            "<backingStore> requires a qcow2 volume and a raw or qcow2 backing file");
    if (*volume->backing != '/' || !volume_exists(volume->backing))
        return libvirt_fail(call, LIBVIRT_NO_VOLUME, "backing file '%s' not found",
                            volume->backing);
    volume_describe(volume->storage, volume->backing, &base);
    if (*xml_text(node, "format/@type"))
        base.format = xml_is(node, "format/@type", "qcow2") ? VOLUME_QCOW2 : VOLUME_RAW;
    volume->backing_format = base.format == VOLUME_QCOW2 ? "qcow2" : "raw";
    if (!volume->capacity)
        volume->capacity =
            base.format == VOLUME_QCOW2 ? base.header.size : (uint64_t)base.st.st_size;
    return base.format == VOLUME_UNKNOWN ? volume_refuse_unknown(&base, call->err) : 0;
}

// An empty element counts as missing.
static const struct xml_node *new_volume_find_size(const struct xml_node *root, const char *name)
{
    xml_take(xml_find(root, name), "@unit");
    return *xml_take_text(root, name) ? xml_find(root, name) : NULL;
}

static bool new_volume_read_size(const struct xml_node *node, uint64_t *bytes)
{
    return !node || appliance_parse_number(
                        node->text, *xml_text(node, "@unit") ? libvirt_unit_of(node) : 1, bytes);
}

static int new_volume_read(struct new_volume *volume, const struct xml_node *root)
{
    struct libvirt_call *call = volume->storage->call;
    const struct storage_volume *source = volume->source;
    const struct xml_node *capacity = new_volume_find_size(root, "capacity"),
                          *allocation = new_volume_find_size(root, "allocation");
    if (!new_volume_read_size(capacity, &volume->capacity) ||
        !new_volume_read_size(allocation ?: capacity, &volume->allocation) ||
        (!capacity && !source && !xml_find(root, "backingStore/path")))
        return libvirt_fail(call, LIBVIRT_INVALID_XML,
                            "missing or invalid size in <capacity> or <allocation>");
    xml_take_if(root, "target/format/@type", "raw|iso|qcow2");
    volume->format = xml_is(root, "target/format/@type", "qcow2") ? VOLUME_QCOW2 : VOLUME_RAW;
    if (!source)
        return xml_find(root, "backingStore/path")
                   ? new_volume_read_backing(volume, xml_find(root, "backingStore"))
                   : 0;
    // A copy needs no backing file, wherever it is.
    xml_take_whole(xml_find(root, "backingStore"));
    volume->converts =
        // The caller has found the source.
        // NOLINTNEXTLINE(clang-analyzer-core.UndefinedBinaryOperatorResult)
        volume->format != source->format || *source->backing || volume->capacity > source->capacity;
    volume->allocation = 0;
    return source->format == VOLUME_UNKNOWN ? volume_refuse_unknown(source, call->err) : 0;
}

// qemu-img opens no existing file for this, so it needs no sandbox.
static int new_volume_create_qcow2(const struct new_volume *volume, int fd, struct error *err)
{
    char size[24];
    snprintf(size, sizeof(size), "%" PRIu64, volume->capacity);
    const char *const arguments[] = {"qemu-img",
                                     "create",
                                     "-quf",
                                     "qcow2",
                                     PROGRAM_OUTPUT,
                                     size,
                                     volume->backing ? "-b" : NULL,
                                     volume->backing,
                                     "-F",
                                     volume->backing_format,
                                     NULL};
    return run_program_on_files(arguments, "qemu-utils", -1, fd, err);
}

static int new_volume_copy(const struct new_volume *volume, int fd, struct error *err)
{
    struct disk_config disk = {.path = (char *)volume->source->path, .is_qcow2 = true};
    if (volume->converts && volume->source->format == VOLUME_QCOW2) {
        int r =
            volume_allow_backing(volume->storage, &disk) ?: qcow2_helper_convert(&disk, fd, err);
        disk_config_clear_backing(&disk);
        return r;
    }
    auto_close int from = volume_claim(volume->storage, disk.path, false);
    if (from < 0)
        return from;
    int r =
        sparse_copy(from, &(struct sparse_writer){.fd = fd, .limit = INT64_MAX, .will_sync = true});
    return r ? error_set_errno(err, -r, "cannot copy '%s'", disk.path) : 0;
}

// Sets the size of a raw file, and reserves space for its first `allocation` bytes.
static int volume_set_size(int fd, uint64_t size, uint64_t allocation, struct error *err)
{
    if ((allocation && fallocate(fd, FALLOC_FL_KEEP_SIZE, 0, (off_t)allocation) != 0 &&
         errno != EOPNOTSUPP) ||
        ftruncate(fd, (off_t)size) != 0 || fsync(fd) != 0)
        return error_set_errno(err, errno, "cannot set the volume size to %" PRIu64 " bytes", size);
    return 0;
}

static int new_volume_write(void *opaque, int fd, struct error *err)
{
    const struct new_volume *volume = opaque;
    if (!volume->source && volume->format == VOLUME_QCOW2)
        return new_volume_create_qcow2(volume, fd, err);
    int r = volume->source ? new_volume_copy(volume, fd, err) : 0;
    if (r || (volume->source && volume->capacity <= volume->source->capacity))
        return r;
    return volume_set_size(
        fd, volume->capacity,
        volume->allocation < volume->capacity ? volume->allocation : volume->capacity, err);
}

static int volume_create(struct libvirt_call *call)
{
    const struct libvirt_argument *from = &call->arguments[2];
    auto_storage struct storage storage = {0};
    auto_object_xml struct xml_node *root = object_parse(call, call->arguments[1].text, "volume");
    json_auto_t *permissions = root ? storage_read_permissions(call, root) : NULL;
    struct storage_volume source;
    struct new_volume volume = {.storage = &storage, .source = from->owner ? &source : NULL};
    char path[PATH_MAX];
    if (!permissions || storage_open(call, false, &storage))
        return -call->err->code;
    const json_t *pool = storage_pools_find_active(call, &storage.pools, call->arguments[0].text);
    if (!pool || (from->owner && volume_find(&storage, from->owner, from->text, &source)) ||
        new_volume_read(&volume, root) || xml_check_rest(call, root, NULL))
        return -call->err->code;
    volume_path(pool, xml_text(root, "name"), path);
    if (volume_is_companion(path))
        return error_set(call->err, EINVAL, "'%s' is reserved for another disk's supporting files",
                         path);
    int r = disk_export_as(volume.converts && volume.format == VOLUME_QCOW2 ? ".qcow2" : ".raw",
                           new_volume_write, &volume, path, call->err);
    if (r == -EEXIST && access(path, F_OK) == 0)
        return libvirt_fail(call, LIBVIRT_VOLUME_EXISTS, "storage volume '%s' exists already",
                            basename(path));
    if (r)
        return r;
    r = storage_set_permissions(call, permissions, path)
            ?: volume_record_format(call, path, volume.format, volume.backing);
    if (r)
        disk_files_undo_creation(path);
    return r ?: volume_reply(call, pool, path);
}

// ---- existing volumes ----

// The variant is the stream's direction.
static int volume_transfer(struct libvirt_call *call)
{
    const uint64_t offset = call->arguments[1].number, length = call->arguments[2].number;
    const bool writes = call->procedure->variant == LIBVIRT_FROM_CLIENT;
    auto_storage struct storage storage = {0};
    struct storage_volume volume;
    int r = volume_open_argument(call, false, &storage, &volume);
    int fd = r ?: volume_claim(&storage, volume.path, writes);
    if (fd < 0)
        return fd;
    if (lseek(fd, (off_t)offset, SEEK_SET) < 0)
        r = error_set_errno(call->err, errno, "cannot seek to offset %" PRIu64, offset);
    else if (writes && !offset && volume.format == VOLUME_RAW) // users upload qcow2 files to these
        r = volume_record_format(call, volume.path, VOLUME_UNKNOWN, NULL);
    if (r)
        close(fd);
    return r
               ?: libvirt_stream_open(call, fd, (unsigned)call->procedure->variant,
                                      length ?: UINT64_MAX);
}

static int volume_choose_size(const struct storage *storage, const struct storage_volume *volume,
                              uint64_t *size)
{
    struct libvirt_call *call = storage->call;
    const uint64_t given = call->arguments[1].number;
    *size = !(call->flags & RESIZE_DELTA) ? given
            : call->flags & RESIZE_SHRINK ? volume->capacity - given
                                          : volume->capacity + given;
    if (given > INT64_MAX || *size > INT64_MAX)
        return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "the new capacity is out of range");
    if (*size >= volume->capacity)
        return 0;
    return call->flags & RESIZE_SHRINK
               ? inventory_check_unneeded(&storage->inventory, volume->path, NULL, call->err)
               : libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT,
                              "reducing the capacity discards data and requires --shrink");
}

static int volume_resize(struct libvirt_call *call)
{
    auto_storage struct storage storage = {0};
    struct storage_volume volume;
    struct disk_config disk = {.path = volume.path, .is_qcow2 = true};
    uint64_t size;
    int r = volume_open_argument(call, false, &storage, &volume)
                ?: volume_choose_size(&storage, &volume, &size);
    if (r || volume.format == VOLUME_UNKNOWN)
        return r ?: volume_refuse_unknown(&volume, call->err);
    if (volume.format == VOLUME_QCOW2) {
        r = volume_check_changeable(&storage, volume.path) ?: volume_allow_backing(&storage, &disk);
        if (!r)
            r = qcow2_helper_resize(&disk, (size + 511) / 512 * 512, true, call->err);
        disk_config_clear_backing(&disk);
        return r;
    }
    auto_close int fd = volume_claim(&storage, volume.path, true);
    if (fd < 0)
        return fd;
    const enum image_format found = image_format_of(fd);
    if (!image_format_is_plain(found) &&
        volume_declared_format(&storage, volume.path) == VOLUME_UNKNOWN)
        return error_set(
            call->err, EINVAL,
            "'%s' appears to be in %s format. Only raw and qcow2 volumes can be resized",
            volume.path, image_format_name(found));
    if (lseek(fd, 0, SEEK_END) != volume.st.st_size)
        return error_set(call->err, EBUSY, "'%s' changed size during the operation. Try again",
                         volume.path);
    return volume_set_size(fd, size, call->flags & RESIZE_ALLOCATE ? size : 0, call->err);
}

static int volume_delete(struct libvirt_call *call)
{
    // A pool puts its files in ferry's care, and the client names this very file.
    const struct disk_facts facts = {.made_by_ferry = true, .is_requested = true};
    auto_storage struct storage storage = {0};
    struct storage_volume volume;
    if (volume_open_argument(call, true, &storage, &volume) ||
        inventory_check_unneeded(&storage.inventory, volume.path, NULL, call->err) ||
        volume_check_changeable(&storage, volume.path))
        return -call->err->code;
    const bool is_scratch = strncmp(volume.path, STORAGE_SCRATCH "/", sizeof(STORAGE_SCRATCH)) == 0;
    int r = is_scratch ? disk_files_delete_medium(volume.path, call->err)
                       : disk_files_delete(volume.path, &facts, call->err);
    if (r)
        return r;
    inventory_unlock(&storage.inventory);
    volume_record_format(call, volume.path, VOLUME_UNKNOWN, NULL); // a stale record matches no file
    return 0;
}

const struct libvirt_procedure libvirt_volume_change_procedures[] = {
    {93, "StorageVolCreateXML", "Nsf", .run = volume_create, .flags = CREATE_HINTS, .changes = true,
     .slow = true, .note = "raw, unless the client asks for qcow2"},
    {125, "StorageVolCreateXMLFrom", "NsVf", .run = volume_create, .flags = CREATE_HINTS,
     .changes = true, .slow = true,
     .note =
         "fails if a machine is writing to the source; the copy is sparse and has no backing file"},
    {208, "StorageVolUpload", "Vhhf", .run = volume_transfer, .variant = LIBVIRT_FROM_CLIENT,
     .flags = STREAM_SPARSE, .changes = true, .note = "fails for disks in use and backing files"},
    {209, "StorageVolDownload", "Vhhf", .run = volume_transfer, .variant = LIBVIRT_TO_CLIENT,
     .flags = STREAM_SPARSE, .changes = true,
     .note = "fails if a machine is writing to the volume; holes are sent as zeros"},
    {260, "StorageVolResize", "Vhf", .run = volume_resize,
     .flags = RESIZE_ALLOCATE | RESIZE_DELTA | RESIZE_SHRINK, .changes = true, .slow = true,
     .note = "fails for disks in use and backing files; a domain's disk can't be shrunk"},
    {94, "StorageVolDelete", "Vf", .run = volume_delete, .changes = true, .slow = true,
     .note = "fails if a domain, snapshot or other volume uses the file"},
    {0},
};
