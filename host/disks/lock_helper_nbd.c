// The lock helper of disks that `ferry serve-disks` serves (ferry://).
//
// A machine whose lock helper has died or hangs keeps write access only until another machine
// claims the disk. Then the server ends the old connection, waits for its last write, and lets the
// old machine connect only for reading.
#include <errno.h>

#include "base/clock.h"
#include "devices/block/block_nbd.h"
#include "devices/block/disk_right.h"
#include "host/disks/lock_helper.h"

enum { ANSWER_LIMIT_S = 5 };

static bool nbd_lock_serves(const struct disk_config *disk)
{
    struct block_nbd_endpoint endpoint;
    return block_nbd_is_address(disk->path) && block_nbd_parse(disk->path, &endpoint, NULL) == 0 &&
           endpoint.fenced;
}

int lock_helper_nbd_check_unmanaged(const struct machine_config *config, struct error *err)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!config->disks[i].read_only && nbd_lock_serves(&config->disks[i]))
            return error_set(err, EPERM,
                             "disk '%s': only a cluster's machine can write to it (add ',ro', or "
                             "use `ferry vm create`)",
                             config->disks[i].path);
    return 0;
}

static int nbd_lock_ask(const struct lock_helper *helper, struct disk_right_request *request,
                        struct error *err)
{
    struct disk_right_connection connection;
    struct block_nbd_endpoint endpoint;
    uint64_t end = clock_monotonic_ns() + ANSWER_LIMIT_S * NSEC_PER_SEC;
    int r = block_nbd_parse(helper->path, &endpoint, err);
    const struct disk_right_server server = {&endpoint.server, endpoint.certificates};
    if (r == 0)
        r = disk_right_ask(&connection, &server, endpoint.export_name, request, end, err);
    if (r == 0)
        disk_right_close(&connection);
    return r;
}

static int claim(struct lock_helper *helper, const struct lock_helper_request *request,
                 struct error *err)
{
    struct disk_right_request claim = {.action = DISK_RIGHT_CLAIM,
                                       .create = request->create != 0,
                                       .uuid = request->uuid,
                                       .epoch = request->epoch,
                                       .most = request->most};
    int r = nbd_lock_ask(helper, &claim, err);
    return r < 0 ? error_prefix(err, "disk '%s'", helper->path) : 0;
}

static void release(struct lock_helper *helper)
{
    struct disk_right_request release = {.action = DISK_RIGHT_RELEASE};
    nbd_lock_ask(helper, &release, NULL);
}

HELPER_KIND(nbd_lock_helper, .name = "ferry-nbd-guard", .calls = CALLS_READ_FILES | CALLS_SOCKETS,
            .capabilities = HELPER_FILE_ACCESS, .run = lock_helper_run);

const struct lock_helper_kind lock_helper_nbd = {
    .helper = &nbd_lock_helper,
    .serves = nbd_lock_serves,
    .claim = claim,
    .release = release,
};
