#include "programs/libvirt/storage/pools.h"

#include <fcntl.h>
#include <inttypes.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/free_space.h"
#include "base/files/json_file.h"
#include "base/files/path_links.h"
#include "base/files/replace_file.h"
#include "host/machines/saved_machine.h"
#include "programs/libvirt/procedures.h"

#define POOLS_FILE "pools.json"
enum { POOLS_VERSION = 1, POOL_RUNNING = 2, POOL_BUILD_FLAGS = 7, POOL_DEFAULT_MODE = 0711 };
enum { LIST_DIRECTORIES = 0x40, LIST_TYPES = 0xfffc0 };

static const struct object_kind pool_kind = {"storage pool", LIBVIRT_NO_POOL};

// ---- the file ----

int storage_pools_open(struct libvirt_call *call, bool lock, struct storage_pools *pools)
{
    char root[PATH_MAX], path[PATH_MAX + 32];
    int r = saved_machine_root(call->runtime_dir, root, call->err);
    if (r)
        return r;
    if (lock) {
        pools->lock = objects_lock(call);
        if (pools->lock < 0)
            return pools->lock;
    }
    snprintf(path, sizeof(path), "%s/" OBJECTS_DIRECTORY "/" POOLS_FILE, root);
    auto_close int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0 && errno != ENOENT)
        return error_set_errno(call->err, errno, "cannot read '%s'", path);
    json_auto_t *document = fd < 0 ? json_pack("{s:i, s:[]}", "version", POOLS_VERSION, "pools")
                                   : json_file_read(fd, 0, NULL);
    pools->all = json_incref(json_object_get(document, "pools"));
    // Whoever opens a volume reports a link that can't be recorded.
    for (size_t i = 0; i < json_array_size(pools->all); i++)
        path_links_record_configured(json_field_text(json_array_get(pools->all, i), "path"));
    return json_is_array(pools->all) && json_field_number(document, "version") == POOLS_VERSION
               ? 0
               : error_set(call->err, EINVAL,
                           "'%s' is corrupt or has an unsupported version (expected %d). Remove "
                           "the file and redefine the pools",
                           path, POOLS_VERSION);
}

int storage_pools_save(struct libvirt_call *call, const struct storage_pools *pools)
{
    json_auto_t *kept = json_array();
    json_t *pool;
    size_t i;
    int r = 0;
    json_array_foreach (pools->all, i, pool)
        if (json_field_flag(pool, "active") || json_field_flag(pool, "persistent"))
            r |= json_array_append(kept, pool);
    json_auto_t *document = json_pack("{s:i, s:O}", "version", POOLS_VERSION, "pools", kept);
    auto_free char *text = r ? NULL : json_dumps(document, JSON_INDENT(2));
    r = text ? replace_file(pools->lock, POOLS_FILE, text, 0600) : -ENOMEM;
    return r ? error_set_errno(call->err, -r, "cannot save the storage pools") : 0;
}

void storage_pools_close(struct storage_pools *pools)
{
    json_decref(pools->all);
    if (pools->lock > 0)
        close(pools->lock);
}

json_t *storage_pools_find_active(struct libvirt_call *call, const struct storage_pools *pools,
                                  const char *name)
{
    json_t *pool = objects_find(call, &pool_kind, pools->all, "name", name);
    return pool && object_check_active(call, &pool_kind, pool, true) == 0 ? pool : NULL;
}

static json_t *storage_pools_find_directory(const struct storage_pools *pools, const char *path)
{
    json_t *pool;
    size_t i;
    json_array_foreach (pools->all, i, pool)
        if (inventory_is_same_file(json_field_text(pool, "path"), path))
            return pool;
    return NULL;
}

json_t *storage_pools_find_file(const struct storage_pools *pools, const char *path)
{
    auto_free char *directory = strndup(path, (size_t)(basename(path) - path));
    return *path == '/' ? storage_pools_find_directory(pools, directory) : NULL;
}

// ---- permissions ----

json_t *storage_read_permissions(struct libvirt_call *call, const struct xml_node *root)
{
    static const char *const keys[] = {"mode", "owner", "group"};
    json_auto_t *permissions = json_object();
    for (unsigned i = 0; i < 3; i++) {
        const char *text = xml_take_text(xml_find(root, "target/permissions"), keys[i]);
        char *end;
        const long long number = strtoll(text, &end, i ? 10 : 8);
        if (*end || number < -1 || number > (i ? UINT32_MAX : ALLPERMS)) {
            libvirt_fail(call, LIBVIRT_INVALID_XML, "invalid value '%.40s' for <%s>", text,
                         keys[i]);
            return NULL;
        }
        if (*text && number >= 0)
            json_object_set_new(permissions, keys[i], json_integer(number));
    }
    return json_incref(permissions);
}

int storage_set_permissions(struct libvirt_call *call, const json_t *permissions, const char *path)
{
    json_int_t mode = -1, owner = -1, group = -1;
    json_unpack((json_t *)permissions, "{s?I, s?I, s?I}", "mode", &mode, "owner", &owner, "group",
                &group);
    // Clients copy the owner from other volumes, and only root can give files away.
    auto_close int fd = open(path, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0 || (fchown(fd, (uid_t)owner, (gid_t)group) != 0 && errno != EPERM) ||
        (mode >= 0 && fchmod(fd, (mode_t)mode) != 0))
        return error_set_errno(call->err, errno, "cannot set permissions on '%s'", path);
    return 0;
}

void storage_dump_permissions(struct xml_writer *xml, const struct stat *st)
{
    xml_line(xml, "<permissions>\n<mode>%04o</mode>", st->st_mode & ALLPERMS);
    xml_line(xml, "<owner>%u</owner>\n<group>%u</group>\n</permissions>", st->st_uid, st->st_gid);
}

// ---- procedures on one pool ----

struct pool_space {
    uint64_t capacity, allocation, available;
};

static struct pool_space pool_measure(const json_t *pool)
{
    struct free_space space;
    if (!json_field_flag(pool, "active") ||
        free_space_measure(-1, json_field_text(pool, "path"), &space) != 0)
        return (struct pool_space){0};
    return (struct pool_space){space.size, space.size - space.unused, space.unused};
}

static int pool_get_info(struct libvirt_call *call, json_t *pool)
{
    const struct pool_space space = pool_measure(pool);
    xdr_put_u32(call->reply, json_field_flag(pool, "active") ? POOL_RUNNING : 0);
    xdr_put_u64(call->reply, space.capacity);
    xdr_put_u64(call->reply, space.allocation);
    return libvirt_reply_u64(call, space.available);
}

static int pool_dump(struct libvirt_call *call, json_t *pool)
{
    const struct pool_space space = pool_measure(pool);
    struct xml_writer xml = {0};
    struct stat st;
    xml_line(&xml, "<pool type='dir'>\n<name>%s</name>\n<uuid>%s</uuid>",
             json_field_text(pool, "name"), json_field_text(pool, "uuid"));
    xml_line(&xml, "<capacity unit='bytes'>%" PRIu64 "</capacity>", space.capacity);
    xml_line(&xml, "<allocation unit='bytes'>%" PRIu64 "</allocation>", space.allocation);
    xml_line(&xml, "<available unit='bytes'>%" PRIu64 "</available>", space.available);
    xml_line(&xml, "<source>\n</source>\n<target>\n<path>%s</path>", json_field_text(pool, "path"));
    if (stat(json_field_text(pool, "path"), &st) == 0)
        storage_dump_permissions(&xml, &st);
    xml_line(&xml, "</target>\n</pool>");
    return xml_reply(call, &xml);
}

static int pool_check_directory(struct libvirt_call *call, const json_t *pool)
{
    auto_close int fd = open(json_field_text(pool, "path"), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return fd >= 0
               ? 0
               : error_set_errno(call->err, errno,
                                 "cannot open directory '%s' (create it with `virsh pool-build`)",
                                 json_field_text(pool, "path"));
}

static int pool_set(struct libvirt_call *call, json_t *pool, const char *flag, bool value)
{
    return json_object_set(pool, flag, json_boolean(value))
               ? error_set(call->err, ENOMEM, "out of memory")
               : 0;
}

// The directories above must stay usable for libvirt's QEMU, so they aren't private.
static int pool_build(struct libvirt_call *call, json_t *pool)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s", json_field_text(pool, "path"));
    for (char *slash = path; *slash && (slash = strchr(slash + 1, '/')); *slash = '/') {
        *slash = 0;
        mkdir(path, 0755);
    }
    if (mkdir(path, POOL_DEFAULT_MODE) == 0)
        return storage_set_permissions(call, json_object_get(pool, "permissions"), path);
    return errno == EEXIST ? pool_check_directory(call, pool)
                           : error_set_errno(call->err, errno, "cannot create '%s'", path);
}

static int pool_start(struct libvirt_call *call, json_t *pool)
{
    // virt-install relies on this directory, which only libvirtd's package makes.
    const bool is_scratch = strcmp(json_field_text(pool, "path"), STORAGE_SCRATCH) == 0;
    int r = object_check_active(call, &pool_kind, pool, false);
    if (!r)
        r = call->flags || is_scratch ? pool_build(call, pool) : pool_check_directory(call, pool);
    return r ?: pool_set(call, pool, "active", true);
}

static int pool_stop(struct libvirt_call *call, json_t *pool)
{
    return object_check_active(call, &pool_kind, pool, true)
               ?: pool_set(call, pool, "active", false);
}

static int pool_refresh(struct libvirt_call *call, json_t *pool)
{
    return object_check_active(call, &pool_kind, pool, true) ?: pool_check_directory(call, pool);
}

static int pool_check_stopped(struct libvirt_call *call, const json_t *pool)
{
    return json_field_flag(pool, "active")
               ? libvirt_fail(
                     call, LIBVIRT_WRONG_STATE,
                     "storage pool '%s' is active. Stop it first with `virsh pool-destroy`",
                     json_field_text(pool, "name"))
               : 0;
}

static int pool_delete(struct libvirt_call *call, json_t *pool)
{
    const char *path = json_field_text(pool, "path");
    int r = pool_check_stopped(call, pool);
    return r || rmdir(path) == 0 ? r
                                 : error_set_errno(call->err, errno, "cannot remove '%s'", path);
}

static int pool_undefine(struct libvirt_call *call, json_t *pool)
{
    return pool_check_stopped(call, pool) ?: pool_set(call, pool, "persistent", false);
}

// libvirtd has this code here, unlike for domains and networks.
static int pool_set_autostart(struct libvirt_call *call, json_t *pool)
{
    return json_field_flag(pool, "persistent")
               ? pool_set(call, pool, "autostart", call->arguments[1].number)
               : libvirt_fail(call, LIBVIRT_INTERNAL, "the pool is transient: define it first");
}

static int pool_dispatch(struct libvirt_call *call)
{
    auto_pools struct storage_pools pools = {0};
    int r = storage_pools_open(call, call->procedure->locks, &pools);
    if (r)
        return r;
    json_t *pool = objects_find_argument(call, &pool_kind, pools.all);
    r = pool ? call->procedure->on_object(call, pool) : -EINVAL;
    return r || !call->procedure->locks ? r : storage_pools_save(call, &pools);
}

// ---- procedures on all pools ----

static int pool_read_target(struct libvirt_call *call, const struct storage_pools *pools,
                            const struct xml_node *root, json_t *pool)
{
    const char *path = xml_take_text(root, "target/path");
    size_t length = strlen(path);
    if (!xml_take_if(root, "@type", "dir"))
        return libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML,
                            "<pool type='%.20s'>: only directory pools (type='dir') are supported",
                            xml_text(root, "@type"));
    json_auto_t *permissions = storage_read_permissions(call, root);
    if (!permissions || xml_check_rest(call, root, NULL))
        return -call->err->code;
    if (*path != '/' || length > PATH_MAX - NAME_MAX - 2)
        return libvirt_fail(call, LIBVIRT_INVALID_XML, "the pool's <path> must be absolute");
    while (length > 1 && path[length - 1] == '/')
        length--;
    json_object_set_new(pool, "path", json_stringn(path, length));
    const json_t *other = storage_pools_find_directory(pools, json_field_text(pool, "path"));
    if (other && strcmp(json_field_text(other, "name"), json_field_text(pool, "name")) != 0)
        return error_set(call->err, EEXIST, "pool '%s' already uses directory '%s'",
                         json_field_text(other, "name"), path);
    if (!other && pool_check_stopped(call, pool))
        return -EINVAL;
    return json_object_set(pool, "permissions", permissions) ? -EINVAL : 0;
}

// The variant says whether the pool is started instead of defined.
static int pool_define(struct libvirt_call *call)
{
    auto_pools struct storage_pools pools = {0};
    auto_object_xml struct xml_node *root = object_parse(call, call->arguments[0].text, "pool");
    if (!root || storage_pools_open(call, true, &pools))
        return -call->err->code;
    json_auto_t *pool = objects_define(call, &pool_kind, pools.all, root);
    if (!pool || pool_read_target(call, &pools, root, pool) ||
        (call->procedure->variant ? pool_start(call, pool)
                                  : pool_set(call, pool, "persistent", true)))
        return -call->err->code;
    json_t *old = json_list_find(pools.all, "name", xml_text(root, "name"));
    if (old ? json_object_update(old, pool) : json_array_append(pools.all, pool))
        return error_set(call->err, ENOMEM, "out of memory");
    return storage_pools_save(call, &pools) ?: object_reply(call, pool);
}

static int pool_query(struct libvirt_call *call)
{
    auto_pools struct storage_pools pools = {0};
    const bool wants_others = call->flags & LIST_TYPES && !(call->flags & LIST_DIRECTORIES);
    return storage_pools_open(call, false, &pools)
               ?: objects_answer(call, &pool_kind, wants_others ? NULL : pools.all);
}

static int pool_lookup_by_contents(struct libvirt_call *call)
{
    auto_pools struct storage_pools pools = {0};
    const struct libvirt_argument *given = &call->arguments[0];
    int r = storage_pools_open(call, false, &pools);
    if (r)
        return r;
    const json_t *pool = given->owner
                             ? objects_find(call, &pool_kind, pools.all, "name", given->owner)
                             : objects_find(call, &pool_kind, pools.all, "path", given->text);
    return pool ? object_reply(call, pool) : -EINVAL;
}

#define POOL_QUERY(query)    .run = pool_query, .variant = (query)
#define POOL_READS(function) .run = pool_dispatch, .on_object = (function)
#define POOL_EDITS(function) POOL_READS(function), .changes = true, .locks = true

const struct libvirt_procedure libvirt_pool_procedures[] = {
    {281, "ConnectListAllStoragePools", "uf", POOL_QUERY(OBJECTS_LIST),
     .flags = OBJECTS_LIST_FLAGS | LIST_TYPES},
    {71, "ConnectNumOfStoragePools", "", POOL_QUERY(OBJECTS_COUNT_ACTIVE)},
    {72, "ConnectListStoragePools", "u", POOL_QUERY(OBJECTS_NAME_ACTIVE)},
    {73, "ConnectNumOfDefinedStoragePools", "", POOL_QUERY(OBJECTS_COUNT_INACTIVE)},
    {74, "ConnectListDefinedStoragePools", "u", POOL_QUERY(OBJECTS_NAME_INACTIVE)},
    {84, "StoragePoolLookupByName", "s", POOL_QUERY(OBJECT_BY_NAME)},
    {85, "StoragePoolLookupByUUID", "U", POOL_QUERY(OBJECT_BY_UUID)},
    {86, "StoragePoolLookupByVolume", "V", .run = pool_lookup_by_contents},
    {391, "StoragePoolLookupByTargetPath", "s", .run = pool_lookup_by_contents},
    {154, "StoragePoolIsActive", "N", POOL_QUERY(OBJECT_IS_ACTIVE)},
    {155, "StoragePoolIsPersistent", "N", POOL_QUERY(OBJECT_IS_PERSISTENT)},
    {89, "StoragePoolGetAutostart", "N", POOL_QUERY(OBJECT_HAS_AUTOSTART)},
    {87, "StoragePoolGetInfo", "N", POOL_READS(pool_get_info)},
    {88, "StoragePoolGetXMLDesc", "Nf", POOL_READS(pool_dump), .flags = 1},
    {83, "StoragePoolRefresh", "Nf", POOL_READS(pool_refresh),
     .note = "never needed: each call reads the directory"},
    {77, "StoragePoolDefineXML", "sf", .run = pool_define, .flags = 1, .changes = true,
     .note = "directory pools only"},
    {76, "StoragePoolCreateXML", "sf", .run = pool_define, .variant = true,
     .flags = POOL_BUILD_FLAGS, .changes = true},
    {79, "StoragePoolBuild", "Nf", POOL_EDITS(pool_build), .flags = 0xc},
    {78, "StoragePoolCreate", "Nf", POOL_EDITS(pool_start), .flags = POOL_BUILD_FLAGS},
    {90, "StoragePoolSetAutostart", "Nu", POOL_EDITS(pool_set_autostart),
     .note = "stored but has no effect: pools keep their state across host reboots"},
    {80, "StoragePoolDestroy", "N", POOL_EDITS(pool_stop)},
    {81, "StoragePoolDelete", "Nf", POOL_EDITS(pool_delete), .note = "the directory must be empty"},
    {82, "StoragePoolUndefine", "N", POOL_EDITS(pool_undefine)},
    {0},
};
