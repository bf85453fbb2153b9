// Pools that are volume groups of LVM. A volume is a logical volume, with a tag that says for which
// machine it was made. LVM's own programs do the work.
//
// A group that several hosts share has sanlock leases (host/disks/sanlock_lease.h): one for each
// volume, in the small volume NAME.epoch, and one for the group's metadata, which LVM itself
// doesn't protect against changes by two hosts at the same time.
#include <ctype.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "base/text/text_list.h"
#include "host/disks/sanlock_lease.h"
#include "host/pools/pools.h"

#define PACKAGE "lvm2"
// Volume tags: the owning machine, and a flag that the volume may still contain old data.
#define TAG_MACHINE "ferry.machine="
#define TAG_DIRTY   "ferry.dirty"

enum {
    NAME_SIZE = 128,
    TAG_SIZE = sizeof(TAG_MACHINE) + UUID_TEXT_SIZE,
    CLEARED_AT_ONCE = 1 << 28,
    SECTOR = 512,
};

// Whether LVM allows this name. Such a name can't be mistaken for an option, and needs no quoting.
static bool pool_lvm_is_name(const char *name)
{
    size_t length = strlen(name);
    for (size_t i = 0; i < length; i++)
        if (!isalnum((unsigned char)name[i]) && !strchr("+_.-", name[i]))
            return false;
    return length && length < NAME_SIZE && *name != '-' && strcmp(name, ".") != 0 &&
           strcmp(name, "..") != 0;
}

static int pool_lvm_find(const char *where, char path[PATH_MAX], struct error *err)
{
    if (!pool_lvm_is_name(where))
        return error_set(err, EINVAL, "invalid volume group name '%s'", where);
    snprintf(path, PATH_MAX, "/dev/%s", where);
    return 0;
}

static const char *group_of(const struct pool *pool)
{
    return strrchr(pool->path, '/') + 1;
}

// ---- what there is ----

// Runs `lvs` or `vgs`, and returns the list of what it reports; NULL with a message after an error.
static json_t *pool_lvm_report(const char *program, const char *fields, const char *group,
                               struct error *err)
{
    const char *const arguments[] = {program,      "--reportformat", "json", "--units", "b",
                                     "--nosuffix", "--options",      fields, group,     NULL};
    char *text = NULL;
    if (pool_run(arguments, PACKAGE, &text, err))
        return NULL;
    json_auto_t *whole = json_loads(text, 0, NULL);
    const json_t *first = json_array_get(json_object_get(whole, "report"), 0);
    json_t *list = json_incref(json_object_get(first, strcmp(program, "lvs") == 0 ? "lv" : "vg"));
    free(text);
    if (!json_is_array(list)) {
        json_decref(list);
        error_set(err, EPROTO, "cannot parse the output of %s", program);
        return NULL;
    }
    return list;
}

static uint64_t pool_lvm_number_of(const json_t *object, const char *key)
{
    return strtoull(json_field_text(object, key), NULL, 10);
}

static bool has_tag(const json_t *volume, const char *tag)
{
    return text_list_has(json_field_text(volume, "lv_tags"), ',', tag);
}

static json_t *list_volumes(const struct pool *pool, struct error *err)
{
    return pool_lvm_report("lvs", "lv_name,lv_size,lv_tags", group_of(pool), err);
}

// ---- leases of shared groups ----

enum { LOCK_MS = 240000, LOCK_RETRY_MS = 200 };
#define EPOCH ".epoch"

// Takes the lease in `file`. Waits up to four minutes, because sanlock needs two and a half to
// declare a lost host dead. Returns the socket that holds the lease. Keep the socket open until the
// process exits, because sanlock kills the process when it is closed.
static int pool_lvm_take_lease(const char *file, struct error *err)
{
    static int socket = -1;
    struct retry retry = retry_begin(LOCK_MS, LOCK_RETRY_MS);
    if (socket < 0)
        socket = sanlock_lease_register(err);
    if (socket < 0)
        return socket;
    int r;
    while ((r = sanlock_lease_take(socket, file, err)) == -EAGAIN && retry_pause(&retry))
        continue;
    return r ? r : socket;
}

static void name_lock(const struct pool *pool, char file[PATH_MAX])
{
    snprintf(file, PATH_MAX, "%.4000s/" SANLOCK_LOCKSPACE, pool->path);
}

// Keeps other hosts from changing the group's metadata. Returns a number for unlock_group().
static int lock_group(const struct pool *pool, struct error *err)
{
    char file[PATH_MAX];
    name_lock(pool, file);
    return pool->is_shared ? pool_lvm_take_lease(file, err) : 0;
}

static void unlock_group(const struct pool *pool, int lock)
{
    char file[PATH_MAX];
    name_lock(pool, file);
    if (pool->is_shared)
        sanlock_lease_drop(lock, file);
}

// Runs a program of LVM that changes the group.
static int pool_lvm_change(const struct pool *pool, const char *const *arguments, struct error *err)
{
    int lock = lock_group(pool, err);
    if (lock < 0)
        return lock;
    int r = pool_run(arguments, PACKAGE, NULL, err);
    unlock_group(pool, lock);
    return r;
}

static int pool_lvm_join(const struct pool *pool, struct error *err)
{
    return pool->is_shared ? sanlock_join(pool->path, pool->host, err) : 0;
}

// ---- making ----

// Zeroes a volume from the byte `from` to its `size`. New extents may still contain the data of
// deleted volumes.
static int clear(const char *path, uint64_t from, uint64_t size, FILE *progress, struct error *err)
{
    int r = 0, fd = path_open(path, O_WRONLY | O_CLOEXEC | O_EXCL, 0);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot wipe new volume '%s'", path);
    for (uint64_t at = from; at < size && !r; at += CLEARED_AT_ONCE) {
        uint64_t length = size - at < CLEARED_AT_ONCE ? size - at : CLEARED_AT_ONCE;
        uint64_t range[2] = {at, length};
        if (ioctl(fd, BLKZEROOUT, range) != 0)
            r = error_set_errno(err, errno, "cannot wipe new volume '%s'", path);
        if (progress)
            fprintf(progress, "wiping the new volume, %u%%\n",
                    (unsigned)((double)(at + length) * 100 / (double)size));
        if (progress)
            fflush(progress);
    }
    if (!r && fsync(fd) != 0)
        r = error_set_errno(err, errno, "cannot wipe new volume '%s'", path);
    close(fd);
    return r;
}

static int pool_lvm_make(const struct pool *pool, const char *name, uint64_t size,
                         const struct uuid *machine, struct error *err)
{
    char tag[TAG_SIZE] = TAG_MACHINE, bytes[32];
    if (machine)
        uuid_format(machine, tag + strlen(TAG_MACHINE));
    snprintf(bytes, sizeof(bytes), "%llub", (unsigned long long)size);
    const char *const arguments[] = {"lvcreate",
                                     "--yes",
                                     "--quiet",
                                     "--wipesignatures",
                                     "n",
                                     "--name",
                                     name,
                                     "--size",
                                     bytes,
                                     "--addtag",
                                     TAG_DIRTY,
                                     group_of(pool),
                                     machine ? "--addtag" : NULL,
                                     tag,
                                     NULL};
    return pool_lvm_change(pool, arguments, err);
}

static int pool_lvm_fill(const struct pool *pool, const char *path, struct error *err)
{
    auto_close int fd = path_open(path, O_WRONLY | O_CLOEXEC | O_EXCL, 0);
    return fd < 0 ? error_set_errno(err, -fd, "cannot open the new volume '%s'", path)
                  : pool->fill(pool->opaque, fd, err);
}

// Clears a volume, writes its lease or its initial contents, and only then marks it as complete.
static int pool_lvm_finish(const struct pool *pool, const json_t *volume, bool is_lease,
                           struct error *err)
{
    const char *name = json_field_text(volume, "lv_name");
    char path[PATH_MAX + NAME_SIZE], id[2 * NAME_SIZE + 2];
    snprintf(path, sizeof(path), "%s/%s", pool->path, name);
    snprintf(id, sizeof(id), "%s/%s", group_of(pool), name);
    const char *const arguments[] = {"lvchange", "--quiet", "--deltag", TAG_DIRTY, id, NULL};
    int r = clear(path, 0, pool_lvm_number_of(volume, "lv_size"), is_lease ? NULL : pool->progress,
                  err);
    if (!r && is_lease)
        r = sanlock_lease_format(path, name, err);
    if (!r && !is_lease && pool->fill) {
        const char *const undo[] = {"lvremove", "--yes", "--quiet", id, NULL};
        r = pool_lvm_fill(pool, path, err);
        if (r)
            pool_lvm_change(pool, undo, &(struct error){0});
    }
    return r ? r : pool_lvm_change(pool, arguments, err);
}

static int pool_lvm_enlarge(const struct pool *pool, const char *name, uint64_t old_size,
                            uint64_t size, struct error *err)
{
    char id[2 * NAME_SIZE + 2], bytes[32], path[PATH_MAX + NAME_SIZE];
    snprintf(path, sizeof(path), "%s/%s", pool->path, name);
    snprintf(id, sizeof(id), "%s/%s", group_of(pool), name);
    snprintf(bytes, sizeof(bytes), "%llub", (unsigned long long)size);
    const char *const arguments[] = {"lvextend", "--quiet", "--size", bytes, id, NULL};
    json_auto_t *volumes = pool_lvm_change(pool, arguments, err) ? NULL : list_volumes(pool, err);
    if (!volumes)
        return -err->code;
    // LVM has rounded the size up to whole extents.
    size = pool_lvm_number_of(json_list_find(volumes, "lv_name", name), "lv_size");
    return clear(path, old_size, size, pool->progress, err);
}

// Makes one logical volume, unless it is there, complete and large enough.
static int create_one(const struct pool *pool, const char *name, uint64_t size,
                      const struct uuid *machine, bool is_lease, struct error *err)
{
    json_t *volumes = list_volumes(pool, err);
    const json_t *volume = json_list_find(volumes, "lv_name", name);
    if (volumes && !volume) {
        json_decref(volumes);
        volumes = pool_lvm_make(pool, name, size, machine, err) ? NULL : list_volumes(pool, err);
        volume = json_list_find(volumes, "lv_name", name);
    }
    int r = !volumes  ? -err->code
            : !volume ? error_set(err, EIO, "the new volume '%s/%s' is missing", pool->path, name)
                      : 0;
    if (!r && has_tag(volume, TAG_DIRTY))
        r = pool_lvm_finish(pool, volume, is_lease, err);
    if (!r && pool_lvm_number_of(volume, "lv_size") < size)
        r = pool_lvm_enlarge(pool, name, pool_lvm_number_of(volume, "lv_size"), size, err);
    json_decref(volumes);
    return r;
}

// In a shared group, the volume's own lease makes sure that only one host clears the volume, and
// never while a machine is using it.
static int create_shared(const struct pool *pool, const char *name, uint64_t size,
                         const struct uuid *machine, struct error *err)
{
    char epoch[NAME_SIZE + sizeof(EPOCH)], file[PATH_MAX + sizeof(epoch)];
    snprintf(epoch, sizeof(epoch), "%s" EPOCH, name);
    snprintf(file, sizeof(file), "%s/%s", pool->path, epoch);
    int r = create_one(pool, epoch, SANLOCK_LEASE_SIZE, machine, true, err);
    int lease = r ? r : pool_lvm_take_lease(file, err);
    if (lease < 0)
        return lease;
    r = create_one(pool, name, size, machine, false, err);
    sanlock_lease_drop(lease, file);
    return r;
}

static int pool_lvm_create(const struct pool *pool, const char *name, uint64_t size,
                           const struct uuid *machine, struct error *err)
{
    if (!pool_lvm_is_name(name) || strlen(name) + sizeof(EPOCH) > NAME_SIZE)
        return error_set(err, EINVAL, "invalid logical volume name '%s'", name);
    size = (size + SECTOR - 1) / SECTOR * SECTOR; // LVM refuses other sizes
    return pool->is_shared ? create_shared(pool, name, size, machine, err)
                           : create_one(pool, name, size, machine, false, err);
}

static int pool_lvm_try_create(const struct pool *pool, const char *name, uint64_t size,
                               struct error *err)
{
    char bytes[32];
    snprintf(bytes, sizeof(bytes), "%llub",
             (unsigned long long)((size + SECTOR - 1) / SECTOR * SECTOR));
    const char *const arguments[] = {
        "lvcreate", "--test", "--yes",  "--quiet", "--zero",       "n", "--wipesignatures", "n",
        "--name",   name,     "--size", bytes,     group_of(pool), NULL};
    json_auto_t *volumes = list_volumes(pool, err);
    if (!volumes)
        return -err->code;
    return json_list_find(volumes, "lv_name", name) ? 0 : pool_run(arguments, PACKAGE, NULL, err);
}

// ---- removing ----

static bool is_epoch(const char *name)
{
    size_t length = strlen(name), end = strlen(EPOCH);
    return length > end && strcmp(name + length - end, EPOCH) == 0;
}

// In a shared group, first waits for the volume's lease. A lost host may still have writes in
// flight until its lease expires, and the space must not be reused before that.
static int pool_lvm_remove_volume(const struct pool *pool, const char *name,
                                  const struct pool_removal *removal, struct error *err)
{
    char path[PATH_MAX + NAME_SIZE], id[2 * NAME_SIZE + 2];
    char epoch[PATH_MAX + NAME_SIZE + sizeof(EPOCH)], epoch_id[sizeof(id) + sizeof(EPOCH)];
    snprintf(path, sizeof(path), "%s/%.127s", pool->path, name);
    snprintf(id, sizeof(id), "%s/%.127s", group_of(pool), name);
    snprintf(epoch, sizeof(epoch), "%s" EPOCH, path);
    snprintf(epoch_id, sizeof(epoch_id), "%s" EPOCH, id);
    const char *const arguments[] = {
        "lvremove", "--yes", "--quiet", id, pool->is_shared ? epoch_id : NULL, NULL};
    int lease = pool->is_shared ? pool_lvm_take_lease(epoch, err) : 0;
    int r = lease < 0 ? lease : removal->check(removal, path, err);
    if (lease >= 0 && pool->is_shared)
        sanlock_lease_drop(lease, epoch);
    return r ? r : pool_lvm_change(pool, arguments, err);
}

static int remove_tagged(const struct pool *pool, const struct pool_removal *removal,
                         struct error *err)
{
    char tag[TAG_SIZE] = TAG_MACHINE;
    json_t *volumes = list_volumes(pool, err), *volume;
    size_t i;
    int r = volumes ? 0 : -err->code;
    uuid_format(&removal->machine, tag + strlen(TAG_MACHINE));
    json_array_foreach (volumes, i, volume) {
        struct error why = {0};
        const char *name = json_field_text(volume, "lv_name");
        if (has_tag(volume, tag) && !is_epoch(name) && pool_removal_includes(removal, name) &&
            pool_lvm_remove_volume(pool, name, removal, &why))
            r = error_set(err, why.code, "%s", why.message);
    }
    json_decref(volumes);
    return r;
}

static int pool_lvm_list(const struct pool *pool, const struct pool_visitor *visitor,
                         struct error *err)
{
    json_auto_t *volumes = list_volumes(pool, err);
    const json_t *entry;
    size_t i;
    json_array_foreach (volumes, i, entry) {
        struct pool_volume volume = {.name = json_field_text(entry, "lv_name"),
                                     .size = pool_lvm_number_of(entry, "lv_size")};
        const char *tag = strstr(json_field_text(entry, "lv_tags"), TAG_MACHINE);
        char machine[UUID_TEXT_SIZE];
        snprintf(machine, sizeof(machine), "%.*s", UUID_TEXT_SIZE - 1,
                 tag ? tag + strlen(TAG_MACHINE) : "");
        if (uuid_parse(machine, &volume.machine) == 0 && pool_visitor_wants(visitor, volume.name))
            visitor->visit(visitor->opaque, &volume);
    }
    return volumes ? 0 : -err->code;
}

static int pool_lvm_space(const struct pool *pool, struct pool_space *out, struct error *err)
{
    json_auto_t *groups = pool_lvm_report("vgs", "vg_size,vg_free", group_of(pool), err);
    const json_t *group = json_array_get(groups, 0);
    *out = (struct pool_space){.size = pool_lvm_number_of(group, "vg_size"),
                               .free = pool_lvm_number_of(group, "vg_free")};
    return groups ? 0 : -err->code;
}

// ---- using ----

// Activates and refreshes the volume, which another host may have created or grown. Ignores
// paths other than /dev/GROUP/NAME with a group that LVM knows.
static int activate(const char *path, struct error *err)
{
    char group[NAME_SIZE] = "", name[NAME_SIZE] = "", end;
    if (sscanf(path, "/dev/%127[^/]/%127[^/]%c", group, name, &end) != 2 ||
        !pool_lvm_is_name(group) || !pool_lvm_is_name(name))
        return 0;
    const char *const known[] = {"vgs", "--quiet", group, NULL};
    struct error ignored = {0};
    if (pool_run(known, PACKAGE, NULL, &ignored))
        return 0;
    char id[2 * NAME_SIZE + 2], epoch[sizeof(id) + sizeof(EPOCH)];
    snprintf(id, sizeof(id), "%s/%s", group, name);
    snprintf(epoch, sizeof(epoch), "%s" EPOCH, id);
    const char *const arguments[] = {
        "lvchange", "--quiet", "--activate", "y", id, sanlock_protects(path) ? epoch : NULL, NULL};
    const char *const refresh[] = {"lvchange", "--quiet", "--refresh", id, NULL};
    int r = pool_run(arguments, PACKAGE, NULL, err);
    return r ? r : pool_run(refresh, PACKAGE, NULL, err);
}

const struct pool_type pool_type_lvm = {
    .name = "lvm",
    .syntax = "lvm:GROUP",
    .find = pool_lvm_find,
    .create = pool_lvm_create,
    .try_create = pool_lvm_try_create,
    .remove = remove_tagged,
    .list = pool_lvm_list,
    .space = pool_lvm_space,
    .join = pool_lvm_join,
    .activate = activate,
};
