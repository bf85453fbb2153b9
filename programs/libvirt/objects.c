#include "programs/libvirt/objects.h"

#include <fcntl.h>
#include <string.h>
#include <sys/file.h>

#include "base/cleanup.h"
#include "base/files/data_dir.h"
#include "base/json_fields.h"
#include "host/machines/saved_machine.h"

enum { OBJECT_NAME_LIMIT = 240, OBJECT_XML_LIMIT = 1 << 20 };

int object_check_active(struct libvirt_call *call, const struct object_kind *kind,
                        const json_t *object, bool wanted)
{
    return json_field_flag(object, "active") == wanted
               ? 0
               : libvirt_fail(call, LIBVIRT_WRONG_STATE, "%s '%s' is %s", kind->noun,
                              json_field_text(object, "name"),
                              wanted ? "not active" : "already active");
}

int object_reply(struct libvirt_call *call, const json_t *object)
{
    struct uuid uuid = {0};
    uuid_parse(json_field_text(object, "uuid"), &uuid);
    xdr_put_object(call->reply, json_field_text(object, "name"), &uuid);
    return 0;
}

// ---- queries ----

json_t *objects_find(struct libvirt_call *call, const struct object_kind *kind, const json_t *all,
                     const char *key, const char *value)
{
    json_t *object = json_list_find(all, key, value);
    if (!object)
        libvirt_fail(call, kind->missing, "no %s with matching %s '%s'", kind->noun, key, value);
    return object;
}

json_t *objects_find_argument(struct libvirt_call *call, const struct object_kind *kind,
                              const json_t *all)
{
    char uuid[UUID_TEXT_SIZE];
    return objects_find(call, kind, all, "uuid", uuid_format(&call->arguments[0].uuid, uuid));
}

// The flags come in pairs, such as "inactive" and "active". A pair without a set bit selects all.
static bool object_is_selected(const json_t *object, uint32_t flags)
{
    const bool has_second[] = {json_field_flag(object, "active"),
                               !json_field_flag(object, "persistent"),
                               !json_field_flag(object, "autostart")};
    for (unsigned i = 0; i < 3; i++, flags >>= 2)
        if (flags & 3 && !(flags & 1u << has_second[i]))
            return false;
    return true;
}

static int objects_list(struct libvirt_call *call, const json_t *all)
{
    const enum object_query query = call->procedure->variant;
    const bool wants_active = query == OBJECTS_COUNT_ACTIVE || query == OBJECTS_NAME_ACTIVE;
    const uint64_t wanted = call->arguments[0].number;
    struct xdr_list list = xdr_list_begin(call->reply); // a count is a list without its elements
    uint32_t count = 0;
    const json_t *object;
    size_t i;
    json_array_foreach (all, i, object) {
        if (!object_is_selected(object, query == OBJECTS_LIST ? call->flags : 1u << wants_active))
            continue;
        count++;
        if (query == OBJECTS_COUNT_ACTIVE || query == OBJECTS_COUNT_INACTIVE) {
            xdr_list_add(&list);
        } else if (query == OBJECTS_LIST && wanted) {
            xdr_list_add(&list);
            object_reply(call, object);
        } else if (count <= wanted) {
            xdr_list_add(&list);
            xdr_put_string(call->reply, json_field_text(object, "name"));
        }
    }
    return query == OBJECTS_LIST ? libvirt_reply_u32(call, count) : 0;
}

int objects_answer(struct libvirt_call *call, const struct object_kind *kind, const json_t *all)
{
    static const char *const flags[] = {[OBJECT_IS_ACTIVE] = "active",
                                        [OBJECT_IS_PERSISTENT] = "persistent",
                                        [OBJECT_HAS_AUTOSTART] = "autostart"};
    const enum object_query query = call->procedure->variant;
    if (query > OBJECT_HAS_AUTOSTART)
        return objects_list(call, all);
    const json_t *object = query == OBJECT_BY_NAME
                               ? objects_find(call, kind, all, "name", call->arguments[0].text)
                               : objects_find_argument(call, kind, all);
    if (!object)
        return -EINVAL;
    return flags[query] ? libvirt_reply_u32(call, json_field_flag(object, flags[query]))
                        : object_reply(call, object);
}

// ---- definitions ----

int objects_lock(struct libvirt_call *call)
{
    char root[PATH_MAX], path[PATH_MAX + 16];
    int r = saved_machine_root(call->runtime_dir, root, call->err);
    if (r)
        return r;
    snprintf(path, sizeof(path), "%s/" OBJECTS_DIRECTORY, root);
    r = data_dir_create(path);
    int fd = r ?: open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd >= 0 && TEMP_FAILURE_RETRY(flock(fd, LOCK_EX)) == 0)
        return fd;
    r = error_set_errno(call->err, r ? -r : errno, "cannot lock '%s'", path);
    cleanup_close(&fd);
    return r;
}

struct xml_node *object_parse(struct libvirt_call *call, const char *text, const char *element)
{
    struct xml_node *root = NULL;
    text += strspn(text, " \t\r\n");
    int r = strlen(text) > OBJECT_XML_LIMIT
                ? error_set(call->err, EINVAL, "the XML document exceeds 1 MiB")
                : xml_tree_parse(text, strlen(text), &root, call->err);
    const char *name = r ? "" : xml_take_text(root, "name");
    if (!r && (strcmp(root->name, element) != 0 || !*name || strpbrk(name, "/\r\n") ||
               strlen(name) > OBJECT_NAME_LIMIT))
        r = error_set(call->err, EINVAL,
                      "expected a <%s> document with a valid <name> (1 to %d bytes, no '/')",
                      element, OBJECT_NAME_LIMIT);
    if (!r)
        return root;
    xml_tree_free(root);
    call->code = LIBVIRT_INVALID_XML;
    return NULL;
}

void object_free_xml(struct xml_node **root)
{
    xml_tree_free(*root);
}

json_t *objects_define(struct libvirt_call *call, const struct object_kind *kind, const json_t *all,
                       const struct xml_node *root)
{
    const char *name = xml_text(root, "name"), *given = xml_take_text(root, "uuid");
    char text[UUID_TEXT_SIZE];
    struct uuid uuid;
    if (*given ? uuid_parse(given, &uuid) : uuid_generate_random(&uuid)) {
        libvirt_fail(call, LIBVIRT_INVALID_XML, "invalid UUID '%.60s'", given);
        return NULL;
    }
    const json_t *by_name = json_list_find(all, "name", name),
                 *by_uuid = json_list_find(all, "uuid", uuid_format(&uuid, text));
    if (by_name != by_uuid) {
        error_set(call->err, EEXIST, "%s '%s' already exists with uuid %s", kind->noun,
                  json_field_text(by_name ?: by_uuid, "name"),
                  json_field_text(by_name ?: by_uuid, "uuid"));
        return NULL;
    }
    json_t *object =
        by_name ? json_deep_copy(by_name) : json_pack("{s:s, s:s}", "name", name, "uuid", text);
    if (!object)
        error_set(call->err, ENOMEM, "out of memory");
    return object;
}
