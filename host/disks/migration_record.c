#include "host/disks/migration_record.h"

#include <string.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/json_record.h"

enum { STATE_SIZE = 10, RECORD_LIMIT = 8192, FORMAT_VERSION = 1 };
static const char *const state_lines[SAVED_DAMAGED] = {
    [SAVED_AT_HOME] = "here     \n",  [SAVED_MIGRATING] = "migrating\n",
    [SAVED_MIGRATED] = "migrated \n", [SAVED_STOPPED] = "stopped  \n",
    [SAVED_ARRIVING] = "arriving \n", [SAVED_CREATED] = "created  \n",
};

static const struct record_field outgoing_disk_fields[] = {
    {"copied", RECORD_BOOL, offsetof(struct outgoing_disk, is_copied), .is_required = true},
    DISK_STAMP_FIELDS(struct outgoing_disk, stamp),
    {0},
};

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
    json_auto_t *object = json_pack("{s:i, s:s, s:O}", "version", FORMAT_VERSION, "target",
                                    outgoing->target, "copies", copies);
    return r ? NULL : json_dumps(object, JSON_COMPACT);
}

// The file never shrinks. Without a JSON object, the "-" invalidates an earlier one.
int migration_record_write(int fd, enum saved_migration migration,
                           const struct outgoing_record *outgoing, struct error *err)
{
    auto_free char *disks = outgoing ? migration_record_print(outgoing) : NULL;
    char *text;
    int length = asprintf(&text, "%s%s\n", state_lines[migration], disks ? disks : "-");
    if (length < 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = file_range_write(fd, text, (size_t)length, 0);
    free(text);
    return r ? error_set_errno(err, -r, "recording the migration in the machine's data directory")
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
    outgoing->disk_count = (unsigned)json_array_size(copies);
    for (unsigned i = 0; i < outgoing->disk_count; i++)
        if (json_record_read(outgoing_disk_fields, json_array_get(copies, i), &outgoing->disks[i],
                             NULL) ||
            disk_identity_from_json(&outgoing->disks[i].identity, json_array_get(copies, i), NULL))
            return false;
    return true;
}

static struct outgoing_record *migration_record_read_outgoing(int fd)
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

int migration_record_read(int fd, struct outgoing_record **outgoing)
{
    char line[STATE_SIZE + 1] = {0};
    ssize_t n = file_range_read(fd, line, STATE_SIZE, 0);
    int state = 0;
    while (state < SAVED_DAMAGED && strcmp(line, state_lines[state]) != 0)
        state++;
    if (outgoing)
        *outgoing = state == SAVED_MIGRATED ? migration_record_read_outgoing(fd) : NULL;
    if (n < 0)
        return (int)n;
    return n ? state : SAVED_AT_HOME;
}
