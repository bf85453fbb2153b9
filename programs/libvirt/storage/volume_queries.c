// The procedures that list, find and describe volumes.
#include <fcntl.h>
#include <inttypes.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "programs/libvirt/procedures.h"
#include "programs/libvirt/storage/volume.h"

enum { VOLUMES_COUNT, VOLUMES_NAMES, VOLUMES_ALL };
enum { INFO_PHYSICAL = 1, TYPE_FILE = 0 };

static int volume_list(struct libvirt_call *call)
{
    auto_pools struct storage_pools pools = {0};
    const int form = call->procedure->variant;
    const uint64_t wanted = call->arguments[1].number;
    if (storage_pools_open(call, false, &pools))
        return -call->err->code;
    const json_t *pool = storage_pools_find_active(call, &pools, call->arguments[0].text);
    if (!pool)
        return -call->err->code;
    // Clients list all pools, and give up if a directory has vanished.
    auto_free char **names = directory_names(AT_FDCWD, json_field_text(pool, "path"));
    if (!names && errno != ENOENT)
        return error_set_errno(call->err, errno, "cannot read '%s'", json_field_text(pool, "path"));
    struct xdr_list list = xdr_list_begin(call->reply);
    uint32_t count = 0;
    for (char **name = names, path[PATH_MAX]; name && *name; name++) {
        volume_path(pool, *name, path);
        if (!volume_exists(path))
            continue;
        count++;
        if (form == VOLUMES_NAMES ? count > wanted : form == VOLUMES_ALL && !wanted)
            continue;
        xdr_list_add(&list);
        if (form == VOLUMES_NAMES)
            xdr_put_string(call->reply, *name);
        else if (form == VOLUMES_ALL)
            volume_reply(call, pool, path);
    }
    return form == VOLUMES_ALL ? libvirt_reply_u32(call, count) : 0;
}

static int volume_lookup_by_path(struct libvirt_call *call)
{
    auto_pools struct storage_pools pools = {0};
    const char *given = call->arguments[0].text;
    char path[PATH_MAX];
    int r = storage_pools_open(call, false, &pools);
    if (r)
        return r;
    const json_t *pool = storage_pools_find_file(&pools, given);
    volume_path(pool, basename(given), path);
    return json_field_flag(pool, "active") && volume_exists(path)
               ? volume_reply(call, pool, path)
               : libvirt_fail(call, LIBVIRT_NO_VOLUME, "no storage vol with matching path '%s'",
                              given);
}

// These two procedures don't need the inventory, because they don't report a format.
static int volume_lookup_by_name(struct libvirt_call *call)
{
    auto_storage struct storage storage = {.call = call};
    struct storage_volume volume;
    int r = storage_pools_open(call, false, &storage.pools)
                ?: volume_find(&storage, call->arguments[0].text, call->arguments[1].text, &volume);
    return r ?: volume_reply(call, volume.pool, volume.path);
}

static int volume_get_path(struct libvirt_call *call)
{
    auto_storage struct storage storage = {.call = call};
    struct storage_volume volume;
    int r =
        storage_pools_open(call, false, &storage.pools)
            ?: volume_find(&storage, call->arguments[0].owner, call->arguments[0].text, &volume);
    return r ?: libvirt_reply_text(call, volume.path);
}

static int volume_get_info(struct libvirt_call *call)
{
    auto_storage struct storage storage = {0};
    struct storage_volume volume;
    int r = volume_open_argument(call, false, &storage, &volume);
    if (r)
        return r;
    xdr_put_u32(call->reply, TYPE_FILE);
    xdr_put_u64(call->reply, volume.capacity);
    return libvirt_reply_u64(call, (uint64_t)(call->flags & INFO_PHYSICAL
                                                  ? volume.st.st_size
                                                  : volume.st.st_blocks * S_BLKSIZE));
}

static int volume_dump(struct libvirt_call *call)
{
    auto_storage struct storage storage = {0};
    struct storage_volume volume;
    struct xml_writer xml = {0};
    int r = volume_open_argument(call, false, &storage, &volume);
    if (r)
        return r;
    xml_line(&xml, "<volume type='file'>\n<name>%s</name>\n<key>%s</key>", basename(volume.path),
             volume.path);
    xml_line(&xml, "<capacity unit='bytes'>%" PRIu64 "</capacity>", volume.capacity);
    xml_line(&xml, "<allocation unit='bytes'>%ld</allocation>", volume.st.st_blocks * S_BLKSIZE);
    xml_line(&xml, "<physical unit='bytes'>%ld</physical>", volume.st.st_size);
    xml_line(&xml, "<target>\n<path>%s</path>", volume.path);
    if (volume.format != VOLUME_UNKNOWN)
        xml_line(&xml, "<format type='%s'/>", volume.format == VOLUME_QCOW2 ? "qcow2" : "raw");
    storage_dump_permissions(&xml, &volume.st);
    xml_line(&xml, "</target>");
    if (volume.format == VOLUME_QCOW2 && volume_exists(volume.backing))
        xml_line(&xml, "<backingStore>\n<path>%s</path>\n<format type='%s'/>\n</backingStore>",
                 volume.backing, strcmp(volume.header.backing_format, "qcow2") ? "raw" : "qcow2");
    xml_line(&xml, "</volume>");
    return xml_reply(call, &xml);
}

const struct libvirt_procedure libvirt_volume_query_procedures[] = {
    {282, "StoragePoolListAllVolumes", "Nuf", .run = volume_list, .variant = VOLUMES_ALL,
     .note = "regular files only"},
    {91, "StoragePoolNumOfVolumes", "N", .run = volume_list, .variant = VOLUMES_COUNT},
    {92, "StoragePoolListVolumes", "Nu", .run = volume_list, .variant = VOLUMES_NAMES},
    {95, "StorageVolLookupByName", "Ns", .run = volume_lookup_by_name},
    {96, "StorageVolLookupByKey", "s", .run = volume_lookup_by_path},
    {97, "StorageVolLookupByPath", "s", .run = volume_lookup_by_path},
    {100, "StorageVolGetPath", "V", .run = volume_get_path},
    {98, "StorageVolGetInfo", "V", .run = volume_get_info},
    {378, "StorageVolGetInfoFlags", "Vf", .run = volume_get_info, .flags = INFO_PHYSICAL},
    {99, "StorageVolGetXMLDesc", "Vf", .run = volume_dump,
     .note = "the format is never guessed from the contents"},
    {0},
};
