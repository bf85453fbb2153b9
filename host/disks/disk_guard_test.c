// A disk guard whose storage is a directory. It has an epoch file for each disk, and the lock on
// that file is the right to write. A machine whose guard is killed could still write, so this is
// for tests only. If the directory has a script `last-io`, it runs before each claim succeeds, in
// place of the previous owner.
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/process/run_program.h"
#include "devices/block/block_image.h"
#include "host/disks/disk_guard.h"

static bool disk_guard_test_serves(const struct disk_config *disk)
{
    (void)disk;
    return getenv("FERRY_TEST_DISK_GUARD") != NULL;
}

static int disk_guard_test_prepare(struct disk_guard *guard, struct error *err)
{
    char path[PATH_MAX];
    const char *name = strrchr(guard->path, '/');
    snprintf(path, sizeof(path), "%s/%s.epoch", getenv("FERRY_TEST_DISK_GUARD"),
             name ? name + 1 : guard->path);
    guard->fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    return guard->fd < 0 ? error_set_errno(err, errno, "the tests' disk guard: '%s'", path) : 0;
}

static int run_last_io(struct error *err)
{
    char script[PATH_MAX];
    const char *const arguments[] = {"sh", script, NULL};
    snprintf(script, sizeof(script), "%s/last-io", getenv("FERRY_TEST_DISK_GUARD"));
    return access(script, F_OK) == 0 ? run_program(arguments, "dash", err) : 0;
}

static int disk_guard_test_claim(struct disk_guard *guard, const struct disk_guard_request *request,
                                 struct error *err)
{
    int r = block_image_lock(guard->fd, guard->path, false, err);
    if (r == 0)
        r = run_last_io(err);
    return r < 0 ? r
                 : disk_epoch_claim(guard->fd, guard->path, &request->uuid, request->epoch,
                                    request->most, request->create, err);
}

static void disk_guard_test_release(struct disk_guard *guard)
{
    block_image_unlock(guard->fd);
}

HELPER_KIND(test_guard_helper, .name = "ferry-testguard", .variables = "FERRY_TEST_DISK_GUARD PATH",
            .calls = CALLS_PROGRAMS, .capabilities = HELPER_ALL_CAPABILITIES,
            .run = disk_guard_run);

const struct disk_guard_kind disk_guard_test = {
    .helper = &test_guard_helper,
    .serves = disk_guard_test_serves,
    .prepare = disk_guard_test_prepare,
    .claim = disk_guard_test_claim,
    .release = disk_guard_test_release,
};
