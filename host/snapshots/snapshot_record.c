#include "host/snapshots/snapshot_record.h"

#include <errno.h>

#include "base/json_record.h"
#include "vmm/config/path_rules.h"

enum { SNAPSHOT_RECORD_VERSION = 1 };

// What a restore's marker has beside "files" and "description".
struct restore_marker {
    char *snapshot;
    uint64_t attempt, epoch;
    bool planned;
};

// An entry of "files", and the member "state".
struct recorded_file {
    char *path, *point;
    uint64_t size, changed_ns;
    uint32_t sums;
    bool disk, made_by_ferry;
};

// clang-format off
#define FIELD(owner, name, kind, ...) {.key = #name, kind, offsetof(struct owner, name), __VA_ARGS__}
// clang-format on

static const struct record_field snapshot_fields[] = {
    FIELD(snapshot_record, created, RECORD_U64),
    FIELD(snapshot_record, created_ns, RECORD_U64),
    FIELD(snapshot_record, memory, RECORD_BOOL),
    FIELD(snapshot_record, running, RECORD_BOOL),
    FIELD(snapshot_record, no_command, RECORD_BOOL),
    FIELD(snapshot_record, own_paths, RECORD_BOOL),
    FIELD(snapshot_record, parent, RECORD_TEXT, .may_be_empty = true),
    FIELD(snapshot_record, parent_created_ns, RECORD_U64, .may_be_empty = true),
    FIELD(snapshot_record, files, RECORD_ARRAY),
    FIELD(snapshot_record, description, RECORD_OBJECT),
    FIELD(snapshot_record, next, RECORD_OBJECT),
    FIELD(snapshot_record, saved_disks, RECORD_OBJECT),
    FIELD(snapshot_record, state, RECORD_OBJECT),
    FIELD(snapshot_record, read_only_sums, RECORD_OBJECT),
    {0},
};
static const struct record_field marker_fields[] = {
    FIELD(restore_marker, snapshot, RECORD_TEXT, .may_be_empty = true),
    FIELD(restore_marker, attempt, RECORD_U64),
    FIELD(restore_marker, epoch, RECORD_U64),
    FIELD(restore_marker, planned, RECORD_BOOL),
    {0},
};
static const struct record_field file_fields[] = {
    FIELD(recorded_file, path, RECORD_TEXT),
    FIELD(recorded_file, point, RECORD_TEXT, .may_be_empty = true),
    FIELD(recorded_file, size, RECORD_U64),
    FIELD(recorded_file, changed_ns, RECORD_U64),
    FIELD(recorded_file, sums, RECORD_U32),
    FIELD(recorded_file, disk, RECORD_BOOL),
    FIELD(recorded_file, made_by_ferry, RECORD_BOOL),
    {0},
};

json_t *snapshot_record_to_json(const struct snapshot_record *record)
{
    json_auto_t *object = json_object();
    if (json_record_write(snapshot_fields, record, object, NULL) != 0 ||
        (!record->parent_created_ns &&
         json_object_set_new(object, "parent_created_ns", json_null()) != 0))
        return NULL;
    return json_incref(object);
}

static int snapshot_record_check_file(const json_t *entry, bool needs_path, struct error *err)
{
    struct recorded_file file = {0};
    int r = json_record_read(file_fields, entry, &file, err);
    if (!r && path_rules_respell(file.path) &&
        json_string_set(json_object_get(entry, "path"), file.path) != 0)
        r = error_set(err, ENOMEM, "out of memory");
    if (!r && needs_path && !file.path)
        r = error_set(err, EINVAL, "a file entry has no path");
    json_record_free(file_fields, &file);
    return r;
}

static int snapshot_record_check_members(const json_t *object, struct error *err)
{
    struct snapshot_record record = {0};
    struct restore_marker marker = {0};
    int r = json_record_read(snapshot_fields, object, &record, err);
    if (!r)
        r = json_record_read(marker_fields, object, &marker, err);
    for (size_t i = 0; i < json_array_size(record.files) && !r; i++)
        r = snapshot_record_check_file(json_array_get(record.files, i), true, err);
    if (!r && record.state)
        r = snapshot_record_check_file(record.state, false, err);
    json_record_free(snapshot_fields, &record);
    json_record_free(marker_fields, &marker);
    return r;
}

json_t *snapshot_record_check(json_t *record, const char *path, struct error *err)
{
    if (!record)
        return NULL;
    int r = json_record_check_version(record, SNAPSHOT_RECORD_VERSION, err);
    if (!r)
        r = snapshot_record_check_members(record, err);
    if (!r)
        return record;
    error_prefix(err, r == -EINVAL ? "'%s' is corrupt" : "'%s'", path);
    json_decref(record);
    return NULL;
}

int snapshot_record_save(int dir, const char *file, json_t *record)
{
    const int r = record ? snapshot_record_check_members(record, NULL) : -ENOMEM;
    return r ? r : json_record_save(dir, file, record, SNAPSHOT_RECORD_VERSION);
}
