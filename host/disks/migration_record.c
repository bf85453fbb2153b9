#include "host/disks/migration_record.h"

#include <string.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/files/regular_file.h"
#include "base/json_fields.h"
#include "base/json_record.h"

enum { STATE_SIZE = 10, RECORD_LIMIT = 8192, FORMAT_VERSION = 1 };
// Padding lets the write before a switchover reuse space that the file already has, so its sync
// doesn't have to wait for the file system's journal.
enum { PADDED_SIZE = 2000 };
static const char *const state_lines[SAVED_DAMAGED] = {
    [SAVED_AT_HOME] = "here     \n",  [SAVED_IN_DOUBT] = "migrating\n",
    [SAVED_MIGRATED] = "migrated \n", [SAVED_STOPPED] = "stopped  \n",
    [SAVED_ARRIVING] = "arriving \n", [SAVED_CREATED] = "created  \n",
};

static const struct record_field outgoing_disk_fields[] = {
    {"copied", RECORD_BOOL, offsetof(struct outgoing_disk, is_copied), .is_required = true},
    DISK_STAMP_FIELDS(struct outgoing_disk, stamp),
    {0},
};

int migration_record_next(enum saved_migration state, enum migration_event event)
{
    if (state == SAVED_ARRIVING && event != MIGRATION_EVENT_SWITCHING)
        return -1;
    switch (event) {
    case MIGRATION_EVENT_CREATED:
        return SAVED_CREATED;
    case MIGRATION_EVENT_GUEST_STARTED:
        return SAVED_AT_HOME;
    case MIGRATION_EVENT_USER_STOPPED:
        return state == SAVED_AT_HOME ? SAVED_STOPPED : -1;
    case MIGRATION_EVENT_STOP_FORGOTTEN:
        return state == SAVED_STOPPED ? SAVED_AT_HOME : -1;
    case MIGRATION_EVENT_SWITCHING:
        return SAVED_IN_DOUBT;
    case MIGRATION_EVENT_ABORTED:
        return state == SAVED_IN_DOUBT ? SAVED_AT_HOME : -1;
    case MIGRATION_EVENT_ABORTED_OFFLINE:
        return state == SAVED_IN_DOUBT ? SAVED_STOPPED : -1;
    case MIGRATION_EVENT_DEPARTED:
    case MIGRATION_EVENT_MACHINE_EXPECTED:
        return SAVED_MIGRATED;
    case MIGRATION_EVENT_DISKS_EXPECTED:
        return SAVED_ARRIVING;
    case MIGRATION_EVENT_ARRIVED_OFFLINE:
        return SAVED_STOPPED;
    }
    return -1;
}

struct outgoing_record outgoing_record_of(const struct machine_config *config, const char *target,
                                          const char *new_name, unsigned copied_disks)
{
    struct outgoing_record outgoing = {.disk_count = config->disk_count};
    snprintf(outgoing.target, sizeof(outgoing.target), "%s", target);
    snprintf(outgoing.new_name, sizeof(outgoing.new_name), "%s", new_name);
    for (unsigned i = 0; i < config->disk_count; i++) {
        outgoing.disks[i].identity = config->disks[i].identity;
        outgoing.disks[i].is_copied = copied_disks & 1u << i;
    }
    return outgoing;
}

// Returns a new string, or NULL without memory.
static char *migration_record_print(const struct outgoing_record *outgoing)
{
    json_auto_t *copies = json_array();
    int r = 0;
    for (unsigned i = 0; i < outgoing->disk_count && !r; i++) {
        json_auto_t *copy = json_object();
        r = json_record_write(outgoing_disk_fields, &outgoing->disks[i], copy, NULL)
                ?: json_array_append(copies, copy);
        disk_identity_to_json(&outgoing->disks[i].identity, copy);
    }
    json_auto_t *object =
        json_pack("{s:i, s:s, s:s, s:O}", "version", FORMAT_VERSION, "target", outgoing->target,
                  "new_name", outgoing->new_name, "copies", copies);
    return r ? NULL : json_dumps(object, JSON_COMPACT);
}

enum saved_migration migration_record_read_state(int fd)
{
    char line[STATE_SIZE + 1] = {0};
    if (file_range_read(fd, line, STATE_SIZE, 0) == 0)
        return SAVED_AT_HOME;
    enum saved_migration state = SAVED_AT_HOME;
    while (state < SAVED_DAMAGED && strcmp(line, state_lines[state]) != 0)
        state++;
    return state;
}

// The file never shrinks. Without a JSON object, the "-" invalidates an earlier one.
int migration_record_apply(int fd, enum migration_event event,
                           const struct outgoing_record *outgoing, struct error *err)
{
    const int next = migration_record_next(migration_record_read_state(fd), event);
    if (next < 0)
        return 0;
    auto_free char *disks = outgoing ? migration_record_print(outgoing) : NULL;
    char *text;
    int length = asprintf(&text, "%s%-*s\n", state_lines[next], PADDED_SIZE, disks ? disks : "-");
    if (length < 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = file_range_write(fd, text, (size_t)length, 0);
    free(text);
    return r ? error_set_errno(err, -r,
                               "cannot record the machine's location in its data directory")
             : 0;
}

static bool migration_record_parse(const json_t *object, struct outgoing_record *outgoing)
{
    const json_t *copies = json_object_get(object, "copies");
    const char *target = json_string_value(json_object_get(object, "target"));
    if (json_record_check_version(object, FORMAT_VERSION, NULL) || !target ||
        !json_is_array(copies) || json_array_size(copies) > MACHINE_DISKS_LIMIT)
        return false;
    snprintf(outgoing->target, sizeof(outgoing->target), "%s", target);
    snprintf(outgoing->new_name, sizeof(outgoing->new_name), "%s",
             json_field_text(object, "new_name"));
    outgoing->disk_count = (unsigned)json_array_size(copies);
    for (unsigned i = 0; i < outgoing->disk_count; i++)
        if (json_record_read(outgoing_disk_fields, json_array_get(copies, i), &outgoing->disks[i],
                             NULL) ||
            disk_identity_from_json(&outgoing->disks[i].identity, json_array_get(copies, i), NULL))
            return false;
    return true;
}

struct outgoing_record *migration_record_read_outgoing(int fd)
{
    auto_free char *text = malloc(RECORD_LIMIT);
    ssize_t n = text ? file_range_read(fd, text, RECORD_LIMIT, STATE_SIZE) : 0;
    json_auto_t *object = n > 0 ? json_loadb(text, (size_t)n, JSON_DISABLE_EOF_CHECK, NULL) : NULL;
    struct outgoing_record *outgoing = calloc(1, sizeof(*outgoing));
    if (outgoing && migration_record_parse(object, outgoing))
        return outgoing;
    free(outgoing);
    return NULL;
}

enum saved_migration migration_record_read(int dir, const char *path,
                                           struct outgoing_record **outgoing)
{
    auto_close int fd = regular_file_open(dir, path);
    const enum saved_migration state =
        fd == -ENOENT ? SAVED_AT_HOME : migration_record_read_state(fd);
    const bool has_details = state == SAVED_MIGRATED || state == SAVED_IN_DOUBT;
    if (outgoing)
        *outgoing = has_details ? migration_record_read_outgoing(fd) : NULL;
    return state;
}
