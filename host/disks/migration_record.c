#include "host/disks/migration_record.h"

#include <string.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"

enum { STATE_SIZE = 10, RECORD_LIMIT = 8192 };
static const char *const state_lines[SAVED_DAMAGED] = {
    [SAVED_AT_HOME] = "here     \n",  [SAVED_MIGRATING] = "migrating\n",
    [SAVED_MIGRATED] = "migrated \n", [SAVED_STOPPED] = "stopped  \n",
    [SAVED_ARRIVING] = "arriving \n",
};

// The file never shrinks. If `outgoing` is NULL, the "-" invalidates an earlier JSON object.
int migration_record_write(int fd, enum saved_migration migration, const json_t *outgoing,
                           struct error *err)
{
    auto_free char *disks = outgoing ? json_dumps(outgoing, JSON_COMPACT) : NULL;
    char *text;
    int length = asprintf(&text, "%s%s\n", state_lines[migration], disks ? disks : "-");
    if (length < 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = file_range_write(fd, text, (size_t)length, 0);
    free(text);
    return r ? error_set_errno(err, -r, "recording the migration in the machine's data directory")
             : 0;
}

static json_t *migration_record_read_outgoing(int fd)
{
    auto_free char *text = malloc(RECORD_LIMIT);
    ssize_t n = text ? file_range_read(fd, text, RECORD_LIMIT, STATE_SIZE) : 0;
    json_auto_t *object = n > 0 ? json_loadb(text, (size_t)n, JSON_DISABLE_EOF_CHECK, NULL) : NULL;
    return json_is_array(json_object_get(object, "disks")) ? json_incref(object) : NULL;
}

int migration_record_read(int fd, json_t **outgoing)
{
    char line[STATE_SIZE + 1] = {0};
    ssize_t n = file_range_read(fd, line, STATE_SIZE, 0);
    int state = 0;
    while (state < SAVED_DAMAGED && strcmp(line, state_lines[state]) != 0)
        state++;
    if (outgoing)
        *outgoing = state == SAVED_MIGRATED ? migration_record_read_outgoing(fd) : NULL;
    return n < 0 ? (int)n : n ? state : SAVED_AT_HOME;
}
