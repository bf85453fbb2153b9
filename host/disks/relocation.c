#include "host/disks/relocation.h"

#include <fcntl.h>
#include <limits.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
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

bool relocation_find_rename(const char *root, const char *name, char old_name[NAME_LIMIT + 1])
{
    char text[2 * NAME_LIMIT + 3], *rest = text;
    bounded_read_file(text, sizeof(text), "%s/%s/" RENAME_MARKER, root, name);
    snprintf(old_name, NAME_LIMIT + 1, "%s", strsep(&rest, " "));
    return rest && strcmp(rest, name) == 0 && name_is_valid(old_name);
}

// Compares the name in a document with the name of the machine directory that contains it.
static void relocation_compare_names(struct relocation *moved, const char *path,
                                     const json_t *document)
{
    const json_t *named = json_object_get(document, "description") ?: document;
    const char *recorded = json_field_text(named, "name");
    const size_t length = strlen(moved->root);
    const char *below = strncmp(path, moved->root, length) == 0 ? path + length + 1 : "";
    snprintf(moved->name, sizeof(moved->name), "%.*s", (int)strcspn(below, "/"), below);
    bool is_renamed = name_is_valid(moved->name) && strcmp(recorded, moved->name) != 0;
    // A directory that was copied by hand must not become a second machine with the same UUID.
    if (is_renamed && strcmp(basename(path), "description.json") == 0)
        is_renamed = relocation_find_rename(moved->root, moved->name, moved->old_name);
    snprintf(moved->old_name, sizeof(moved->old_name), "%s", is_renamed ? recorded : "");
}

int relocation_load(const char *root, const char *path, json_t **document, struct relocation *moved,
                    struct error *err)
{
    json_error_t why;
    auto_close int fd = regular_file_open(AT_FDCWD, path);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot read '%s'", path);
    *document = json_file_read(fd, JSON_REJECT_DUPLICATES, &why);
    if (!*document)
        return error_set(err, EINVAL, "%s, line %d: %s", path, why.line, why.text);
    const char *then = json_field_text(*document, MACHINE_CONFIG_SAVED_IN);
    auto_free char *now = relocation_make_absolute(root);
    const bool has_moved = then[0] == '/' && now && strcmp(then, now) != 0;
    snprintf(moved->then, sizeof(moved->then), "%s", has_moved ? then : "");
    snprintf(moved->now, sizeof(moved->now), "%s", has_moved ? now : "");
    json_object_del(*document, MACHINE_CONFIG_SAVED_IN);
    moved->root = root;
    relocation_compare_names(moved, path, *document);
    return 0;
}

// A machine's own files are always relocated: a copy of the data directory must never write to the
// disks of the original. The image store beside them may have stayed where it was.
static int relocation_apply_root(const struct relocation *moved, char **path, struct error *err)
{
    const char *then = moved->then, *now = moved->now;
    char changed[2 * PATH_MAX];
    if (!*then || !*path)
        return 0;
    const size_t length = strlen(then), above = (size_t)(strrchr(then, '/') - then);
    if (strncmp(*path, then, length) == 0 && (*path)[length] == '/') {
        snprintf(changed, sizeof(changed), "%s%s", now, *path + length);
        return machine_config_set_text(path, changed, err);
    }
    if (strncmp(*path, then, above) != 0 || strncmp(*path + above, "/images/", 8) != 0)
        return 0;
    snprintf(changed, sizeof(changed), "%.*s%s", (int)(strrchr(now, '/') - now), now,
             *path + above);
    // The image's directory decides, so that a file that is missing now can still come back.
    auto_free char *directory = strndup(changed, (size_t)(strrchr(changed, '/') - changed));
    if (!directory)
        return error_set(err, ENOMEM, "out of memory");
    return access(directory, F_OK) == 0 ? machine_config_set_text(path, changed, err) : 0;
}

static int relocation_apply_name(const struct relocation *moved, const char *root, char **path,
                                 struct error *err)
{
    char text[2 * PATH_MAX];
    const size_t length = (size_t)snprintf(text, sizeof(text), "%s/%s/", root, moved->old_name);
    if (strncmp(*path, text, length) != 0)
        return 0;
    snprintf(text, sizeof(text), "%s/%s/%s", root, moved->name, *path + length);
    return machine_config_set_text(path, text, err);
}

int relocation_apply(const struct relocation *moved, char **path, struct error *err)
{
    int r = relocation_apply_root(moved, path, err);
    if (r || !*path || !*moved->old_name)
        return r;
    // Paths that a user specified are stored with their symbolic links resolved.
    auto_free char *resolved = realpath(moved->root, NULL);
    if (!resolved)
        return error_set_errno(err, errno, "cannot resolve '%s'", moved->root);
    r = relocation_apply_name(moved, moved->root, path, err);
    return r ? r : relocation_apply_name(moved, resolved, path, err);
}

// `keep_labels` is for a snapshot's configuration. There the paths of the copied files only serve
// to match files across layers, so they must not change.
static int relocation_change_config(const struct relocation *moved, json_t *config_json,
                                    bool keep_labels, struct error *err)
{
    const config_members renamed = *moved->old_name ? CONFIG_NAME | CONFIG_NETS : 0;
    const config_members members = config_members_in(config_json) & (CONFIG_FILES | renamed);
    auto_config struct machine_config config = {0};
    if (!members)
        return 0;
    int r = machine_config_read_part(&config, config_json, members, ORIGIN_HOST, err)
                ?: relocation_apply(moved, &config.kernel, err)
                ?: relocation_apply(moved, &config.initrd, err);
    if (!r && renamed)
        machine_config_rename(&config, moved->name);
    if (!r && !keep_labels)
        r = relocation_apply(moved, &config.firmware_vars, err);
    for (unsigned i = 0; i < config.disk_count && !r; i++) {
        struct disk_config *disk = &config.disks[i];
        r = relocation_apply(moved, &disk->base, err);
        if (!r && (!keep_labels || disk->read_only))
            r = relocation_apply(moved, &disk->path, err);
    }
    if (!r && json_object_update_new(config_json, machine_config_part_to_json(&config, members)))
        r = error_set(err, EINVAL, "'%s' isn't valid UTF-8", moved->now);
    return r;
}

static int relocation_change_files(const struct relocation *moved, const json_t *files,
                                   struct error *err)
{
    int r = 0;
    for (size_t i = 0; i < json_array_size(files) && !r; i++) {
        auto_free char *path = strdup(json_field_text(json_array_get(files, i), "path"));
        r = relocation_apply(moved, &path, err);
        if (!r && json_object_set_new(json_array_get(files, i), "path", json_string(path)))
            r = error_set(err, EINVAL, "the file list is corrupt");
    }
    return r;
}

int relocation_read(const char *root, const char *path, json_t **document, struct error *err)
{
    struct relocation moved;
    int r = relocation_load(root, path, document, &moved, err);
    if (r || (!*moved.then && !*moved.old_name))
        return r;
    const bool is_restore = json_is_true(json_object_get(*document, "planned"));
    r = relocation_change_config(&moved, *document, false, err)
            ?: relocation_change_config(&moved, json_object_get(*document, "description"),
                                        !is_restore, err);
    if (!r)
        r = relocation_change_config(&moved, json_object_get(*document, "next"), !is_restore, err);
    if (!r && is_restore)
        r = relocation_change_files(&moved, json_object_get(*document, "files"), err);
    if (!r)
        return 0;
    json_decrefp(document);
    error_prefix(err, "%s", path);
    return r;
}
