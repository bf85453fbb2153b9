// A disk lock helper whose storage is a directory. It has an epoch file for each disk, and the lock
// on that file is the right to write. A machine whose lock helper is killed could still write, so
// this is for tests only. If the directory has a script `last-io`, it runs before each claim
// succeeds, to simulate the previous owner's last write.
//
// The programs of build/defects lock every disk in this way if the environment has
// FERRY_DEBUG_LOCK_HELPER=DIRECTORY (failure_points.edits).
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/process/run_program.h"
#include "devices/block/block_image.h"
#include "host/disks/lock_helper.h"

static bool lock_helper_test_serves(const struct disk_config *disk)
{
    (void)disk;
    return getenv("FERRY_DEBUG_LOCK_HELPER") != NULL;
}

static int lock_helper_test_prepare(struct lock_helper *helper, struct error *err)
{
    char path[PATH_MAX];
    const char *name = strrchr(helper->path, '/');
    snprintf(path, sizeof(path), "%s/%s.epoch", getenv("FERRY_DEBUG_LOCK_HELPER"),
             name ? name + 1 : helper->path);
    helper->fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    return helper->fd < 0 ? error_set_errno(err, errno, "the tests' lock helper: '%s'", path) : 0;
}

static int run_last_io(struct error *err)
{
    char script[PATH_MAX];
    const char *const arguments[] = {"sh", script, NULL};
    snprintf(script, sizeof(script), "%s/last-io", getenv("FERRY_DEBUG_LOCK_HELPER"));
    return access(script, F_OK) == 0 ? run_program(arguments, "dash", err) : 0;
}

static int lock_helper_test_claim(struct lock_helper *helper,
                                  const struct lock_helper_request *request, struct error *err)
{
    int r = block_image_lock(helper->fd, helper->path, false, err);
    if (r == 0)
        r = run_last_io(err);
    return r < 0 ? r
                 : disk_epoch_claim(helper->fd, helper->path, &request->uuid, request->epoch,
                                    request->most, request->create, err);
}

static void lock_helper_test_release(struct lock_helper *helper)
{
    block_image_unlock(helper->fd);
}

HELPER_KIND(testing_lock_helper, .name = "ferry-testguard",
            .variables = "FERRY_DEBUG_LOCK_HELPER PATH", .calls = CALLS_PROGRAMS,
            .capabilities = HELPER_ALL_CAPABILITIES, .run = lock_helper_run);

const struct lock_helper_kind lock_helper_test = {
    .helper = &testing_lock_helper,
    .serves = lock_helper_test_serves,
    .prepare = lock_helper_test_prepare,
    .claim = lock_helper_test_claim,
    .release = lock_helper_test_release,
};
