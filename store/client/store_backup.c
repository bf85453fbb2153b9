#include "store/client/store_backup.h"

#include <errno.h>
#include <time.h>

#include "base/clock.h"
#include "store/client/store_admin.h"
#include "store/state/backup.h"

enum { POLL_NS = 100 * 1000 * 1000 };

static int store_backup_revision(struct store_client *client, uint64_t *revision, struct error *err)
{
    struct byte_reader answer;
    enum store_status status = store_client_request(client, REQUEST_STATUS, NULL, 0, &answer, err);
    if (status != STORE_OK)
        return err->code ? -err->code
                         : error_set(err, EAGAIN, "store: %s", store_status_text(status));
    json_auto_t *object = store_admin_json(&answer, err);
    if (!object)
        return -err->code;
    *revision = (uint64_t)json_integer_value(json_object_get(object, "revision"));
    *err = (struct error){0};
    return 0;
}

static int store_backup_await(struct store_client *client, uint64_t wanted, struct error *err)
{
    uint64_t limit = clock_monotonic_ns() + 30 * NSEC_PER_SEC, revision = 0;
    for (;;) {
        int r = store_backup_revision(client, &revision, err);
        if (r || revision >= wanted)
            return r;
        if (clock_monotonic_ns() > limit)
            return error_set(err, ETIMEDOUT, "this host's member is behind: try on another host");
        clock_sleep_ns(POLL_NS);
    }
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
        error_set_errno(err, -r, "'%s' can't be written", name);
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
