#include "cluster/store/client/store_backup.h"

#include <errno.h>

#include "base/clock.h"
#include "cluster/store/client/store_admin.h"
#include "cluster/store/state/backup.h"

// A watch from `wanted` on reports nothing until the member has that revision. No key is needed.
static int store_backup_await(struct store_client *client, uint64_t wanted, struct error *err)
{
    const struct store_watch watch = {
        .prefix = "no key", .from = wanted ? wanted : 1, .progress = true};
    struct byte_reader payload;
    uint16_t type;
    int r = store_client_watch(client, &watch, err);
    if (!r)
        r = store_client_next(client, 30 * NSEC_PER_SEC, &type, &payload, err);
    if (r == -ETIMEDOUT || (!r && watch_frame_open(payload).through < wanted))
        r = error_set(err, ETIMEDOUT,
                      "this host's copy of the store is out of date. Try another host");
    store_client_leave(client); // ends the watch
    return r;
}

static int store_backup_copy(struct store_client *client, FILE *file, const char *name,
                             struct error *err)
{
    struct backup_writer writer;
    int r = backup_begin(&writer, file);
    if (!r) {
        r = store_admin_snapshot(client, backup_piece, &writer, err);
        if (writer.error || !r) // otherwise `err` describes an error of the store
            *err = (struct error){0};
    }
    if (!r)
        r = backup_end(&writer);
    if (r && !err->code)
        error_set_errno(err, -r, "cannot write '%s'", name);
    return r;
}

int store_backup_write(const char *address, uint64_t revision, FILE *file, const char *name,
                       struct error *err)
{
    struct store_client *client = NULL;
    int r = store_client_create(&client, address, err);
    if (r)
        return r;
    store_client_set_sticky(client, true);
    r = store_backup_await(client, revision, err);
    if (!r)
        r = store_backup_copy(client, file, name, err);
    store_client_destroy(client);
    return r;
}
