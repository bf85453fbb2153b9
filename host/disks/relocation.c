#include "host/disks/relocation.h"

#include <fcntl.h>
#include <limits.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/json_file.h"
#include "base/files/regular_file.h"
#include "base/json_fields.h"
#include "vmm/config/machine_config.h"

static char *relocation_make_absolute(const char *root)
{
    return root[0] == '/' ? strdup(root) : realpath(root, NULL);
}

void relocation_note_root(json_t *document, const char *root)
{
    auto_free char *whole = relocation_make_absolute(root);
    json_object_set_new(document, MACHINE_CONFIG_SAVED_IN, json_string(whole));
}

// A machine's own files are always relocated: a copy of the data directory must never write to the
// disks of the original. The image store beside them may have stayed where it was.
static void relocation_change_path(json_t *object, const char *key, const char *then,
                                   const char *now)
{
    const char *path = json_field_text(object, key);
    const size_t length = strlen(then), above = (size_t)(strrchr(then, '/') - then);
    if (strncmp(path, then, length) == 0 && path[length] == '/') {
        json_object_set_new(object, key, json_sprintf("%s%s", now, path + length));
    } else if (strncmp(path, then, above) == 0 && strncmp(path + above, "/images/", 8) == 0) {
        json_auto_t *image =
            json_sprintf("%.*s%s", (int)(strrchr(now, '/') - now), now, path + above);
        if (image && access(json_string_value(image), F_OK) == 0)
            json_object_set(object, key, image);
    }
}

// `keep_labels` is for a snapshot's description. There the paths of the copied files only serve to
// match files across layers, so they must not change.
static void relocation_change_description(json_t *description, bool keep_labels, const char *then,
                                          const char *now)
{
    json_t *disk;
    size_t i;
    relocation_change_path(description, "kernel", then, now);
    relocation_change_path(description, "initrd", then, now);
    if (!keep_labels)
        relocation_change_path(description, "firmware_vars", then, now);
    json_array_foreach (json_object_get(description, "disks"), i, disk) {
        if (!keep_labels || json_is_true(json_object_get(disk, "read_only")))
            relocation_change_path(disk, "path", then, now);
        relocation_change_path(disk, "base", then, now);
    }
}

static void relocation_change_paths(json_t *document, const char *root)
{
    const char *then = json_field_text(document, MACHINE_CONFIG_SAVED_IN);
    auto_free char *now = relocation_make_absolute(root);
    json_t *files = json_object_get(document, "files");
    bool is_restore = json_is_true(json_object_get(document, "planned"));
    if (then[0] != '/' || !now || strcmp(then, now) == 0)
        return;
    relocation_change_description(document, false, then, now);
    relocation_change_description(json_object_get(document, "description"), !is_restore, then, now);
    for (size_t i = 0; is_restore && i < json_array_size(files); i++)
        relocation_change_path(json_array_get(files, i), "path", then, now);
}

int relocation_read(const char *root, const char *path, json_t **document, struct error *err)
{
    json_error_t why;
    auto_close int fd = regular_file_open(AT_FDCWD, path);
    if (fd < 0)
        return error_set_errno(err, -fd, "reading '%s'", path);
    *document = json_file_read(fd, JSON_REJECT_DUPLICATES, &why);
    if (!*document)
        return error_set(err, EINVAL, "%s, line %d: %s", path, why.line, why.text);
    relocation_change_paths(*document, root);
    json_object_del(*document, MACHINE_CONFIG_SAVED_IN);
    return 0;
}
