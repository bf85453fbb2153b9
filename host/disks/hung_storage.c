#include "host/disks/hung_storage.h"

#include <fnmatch.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/sysmacros.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/path_links.h"
#include "base/process/run_program.h"

#define REMOTE_TYPES "@(nfs|nfs4|cifs|smb3|ceph|9p|virtiofs|lustre|gfs2|ocfs2|fuse|fuse.*)"
#define CACHE_NS     (10 * NSEC_PER_SEC)
enum { PROBE_MS = 3000 };

struct remote_mount {
    char point[PATH_MAX];
    dev_t device;
    bool is_probed, is_hung;
};

static struct {
    pthread_mutex_t lock;
    struct remote_mount *all;
    size_t count, capacity;
    uint64_t expires_ns;
} remote_mounts = {.lock = PTHREAD_MUTEX_INITIALIZER};

// mountinfo writes whitespace and backslashes as octal escapes, such as \040.
static void remote_mount_unescape(char *text)
{
    for (; (text = strchr(text, '\\')) && strlen(text) >= 4; text++) {
        *text = (char)((text[1] - '0') << 6 | (text[2] - '0') << 3 | (text[3] - '0'));
        memmove(text + 1, text + 4, strlen(text + 4) + 1);
    }
}

static void remote_mounts_read(void)
{
    auto_fclose FILE *table = fopen("/proc/self/mountinfo", "re");
    char line[4 * PATH_MAX];
    remote_mounts.count = 0;
    remote_mounts.expires_ns = clock_monotonic_ns() + CACHE_NS;
    while (table && fgets(line, sizeof(line), table)) {
        struct remote_mount mount = {0};
        unsigned major, minor;
        char type[64];
        const char *rest = strstr(line, " - ");
        if (!rest || sscanf(rest, " - %63s", type) != 1 ||
            fnmatch(REMOTE_TYPES, type, FNM_EXTMATCH) != 0 ||
            sscanf(line, "%*s %*s %u:%u %*s %4095s", &major, &minor, mount.point) != 3)
            continue;
        if (array_reserve(remote_mounts.all, remote_mounts.count, remote_mounts.capacity) != 0)
            return;
        remote_mount_unescape(mount.point);
        mount.device = makedev(major, minor);
        remote_mounts.all[remote_mounts.count++] = mount;
    }
}

// Searches backward, because a later mount hides an earlier one at the same path.
static struct remote_mount *remote_mounts_find(const char *point)
{
    for (size_t i = remote_mounts.count; i > 0; i--)
        if (strcmp(remote_mounts.all[i - 1].point, point) == 0)
            return &remote_mounts.all[i - 1];
    return NULL;
}

// Unlike stat(), statfs() is never answered from a cache. It runs in a separate process, which can
// be abandoned if it blocks. The result applies to all mounts of the same file system.
static void remote_mounts_probe(const struct remote_mount *mount)
{
    const char *const arguments[] = {"stat", "-f", mount->point, NULL};
    auto_free char *output = NULL;
    const bool is_hung = run_program_within(arguments, "coreutils", PROBE_MS, &output,
                                            &(struct error){0}) == -ETIMEDOUT;
    remote_mounts.expires_ns = clock_monotonic_ns() + CACHE_NS;
    for (size_t i = 0; i < remote_mounts.count; i++) {
        struct remote_mount *each = &remote_mounts.all[i];
        if (each->device == mount->device) {
            each->is_probed = true;
            each->is_hung = is_hung;
        }
    }
}

static bool remote_mounts_is_hung(const char *point)
{
    const struct remote_mount *mount = remote_mounts_find(point);
    if (mount && !mount->is_probed)
        remote_mounts_probe(mount);
    return mount && mount->is_hung;
}

// Returns the hung mount that `path` leads to, or NULL. The caller holds the lock.
static const struct remote_mount *remote_mounts_find_hung(const char *path)
{
    char point[PATH_MAX];
    if (!remote_mounts.count || !path_links_trace_until(path, remote_mounts_is_hung, point))
        return NULL;
    return remote_mounts_find(point);
}

static void remote_mounts_lock(void)
{
    pthread_mutex_lock(&remote_mounts.lock);
    if (clock_monotonic_ns() >= remote_mounts.expires_ns)
        remote_mounts_read();
}

bool hung_storage_has(const char *path)
{
    remote_mounts_lock();
    const bool is_hung = remote_mounts_find_hung(path) != NULL;
    pthread_mutex_unlock(&remote_mounts.lock);
    return is_hung;
}

bool hung_storage_separates(const char *path, const char *other)
{
    remote_mounts_lock();
    const struct remote_mount *one = remote_mounts_find_hung(path);
    const struct remote_mount *two = remote_mounts_find_hung(other);
    const bool is_separate = one && two ? one->device != two->device : one || two;
    pthread_mutex_unlock(&remote_mounts.lock);
    return is_separate;
}
