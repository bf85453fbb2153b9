#include "host/disks/sanlock_lease.h"

#include <stddef.h> // sanlock.h needs it

#include <limits.h>
#include <sanlock.h>
#include <sanlock_admin.h>
#include <sanlock_resource.h>
#include <sanlock_rv.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/library.h"
#include "base/retry.h"

// ---- the library, which few hosts need ----

#define SANLOCK_FUNCTIONS(X)                                                                       \
    X(sanlock_acquire)                                                                             \
    X(sanlock_add_lockspace_timeout)                                                               \
    X(sanlock_get_lockspaces)                                                                      \
    X(sanlock_read_lockspace)                                                                      \
    X(sanlock_read_resource)                                                                       \
    X(sanlock_register)                                                                            \
    X(sanlock_release)                                                                             \
    X(sanlock_restrict)                                                                            \
    X(sanlock_strerror)                                                                            \
    X(sanlock_write_resource)

static struct {
    SANLOCK_FUNCTIONS(LIBRARY_MEMBER)
} library;

static int sanlock_lease_load(struct error *err)
{
    return library_load(LIBRARY_SANLOCK, SANLOCK_FUNCTIONS(LIBRARY_NAME), &library, err);
}

// sanlock returns -errno or codes of its own.
static int sanlock_lease_fail(int code, const char *what, const char *path, struct error *err)
{
    if (code == -ECONNREFUSED || code == -ENOENT || code == -ECONNRESET)
        return error_set(err, ECONNREFUSED,
                         "%s '%s': the sanlock daemon isn't running. Run: systemctl start sanlock",
                         what, path);
    return error_set(err, EIO, "%s '%s': sanlock: %s", what, path,
                     code > -200 ? strerror(-code) : library.sanlock_strerror(code));
}

// ---- membership ----

enum { HOSTS_LIMIT = 2000, JOIN_MS = 60000, JOIN_CHECK_MS = 500 };

// sanlock needs a numeric host ID, so derive one from the host's name. If another host has the same
// number, sanlock detects the conflict, and the next number is tried.
static uint64_t sanlock_lease_number_of(const char *host)
{
    uint32_t hash = 2166136261u;
    for (; *host; host++)
        hash = (hash ^ (unsigned char)*host) * 16777619u;
    return hash % HOSTS_LIMIT;
}

enum membership { ABSENT, JOINING, MEMBER_OF };

static enum membership find_membership(const char name[SANLK_NAME_LEN])
{
    struct sanlk_lockspace *list = NULL;
    int count = 0;
    enum membership found = ABSENT;
    if (library.sanlock_get_lockspaces(&list, &count, 0) < 0)
        return ABSENT;
    for (int i = 0; i < count; i++)
        if (strncmp(list[i].name, name, SANLK_NAME_LEN) == 0)
            found = list[i].flags & SANLK_LSF_ADD ? JOINING : MEMBER_OF;
    free(list);
    return found;
}

int sanlock_join(const char *directory, const char *host, struct error *err)
{
    struct retry retry = retry_begin(JOIN_MS, JOIN_CHECK_MS);
    uint64_t number = sanlock_lease_number_of(host);
    struct sanlk_lockspace space = {0};
    uint32_t timeout;
    int r = sanlock_lease_load(err);
    if (r)
        return r;
    if (snprintf(space.host_id_disk.path, sizeof(space.host_id_disk.path), "%s/" SANLOCK_LOCKSPACE,
                 directory) >= (int)sizeof(space.host_id_disk.path))
        return error_set(err, ENAMETOOLONG, "'%s'", directory);
    r = library.sanlock_read_lockspace(&space, 0, &timeout);
    if (r < 0)
        return sanlock_lease_fail(r, "cannot access lockspace", space.host_id_disk.path, err);
    for (;;) {
        enum membership now = find_membership(space.name);
        if (now == MEMBER_OF)
            return 0;
        if (clock_monotonic_ns() > retry.deadline_ns)
            return error_set(err, EINPROGRESS, "this host is still joining the lockspace in '%s'",
                             directory);
        if (now == ABSENT) {
            space.host_id = number++ % HOSTS_LIMIT + 1;
            space.flags = 0;
            r = library.sanlock_add_lockspace_timeout(&space, SANLK_ADD_ASYNC, timeout);
            if (r < 0 && r != -EEXIST && r != -EINPROGRESS && r != -EAGAIN)
                return sanlock_lease_fail(r, "cannot join lockspace", space.host_id_disk.path, err);
        }
        retry_pause(&retry);
    }
}

// ---- leases ----

struct lease {
    // That is how libsanlock takes disks.
    // NOLINTNEXTLINE(clang-diagnostic-gnu-variable-sized-type-not-at-end)
    struct sanlk_resource resource;
    struct sanlk_disk disk; // resource.disks[0]
};

static int set_lease_location(struct lease *lease, const char *file, struct error *err)
{
    *lease = (struct lease){.resource.num_disks = 1, .disk.offset = SANLOCK_LEASE_OFFSET};
    return snprintf(lease->disk.path, sizeof(lease->disk.path), "%s", file) <
                   (int)sizeof(lease->disk.path)
               ? 0
               : error_set(err, ENAMETOOLONG, "'%s'", file);
}

// Finds the lease in the file. The file itself says which lockspace it belongs to.
static int sanlock_lease_read_lease(struct lease *lease, const char *file, struct error *err)
{
    int r = sanlock_lease_load(err);
    if (!r)
        r = set_lease_location(lease, file, err);
    if (r)
        return r;
    r = library.sanlock_read_resource(&lease->resource, 0);
    lease->resource.flags = 0;
    lease->resource.lver = 0;
    return r < 0 ? sanlock_lease_fail(r, "cannot read the lease in", file, err) : 0;
}

int sanlock_lease_register(struct error *err)
{
    int r = sanlock_lease_load(err), socket = r ? r : library.sanlock_register();
    if (!r && socket < 0)
        return sanlock_lease_fail(socket, "cannot register for", "disk leases", err);
    // Make sanlock send SIGKILL immediately: a machine treats SIGTERM as a press of its power
    // button.
    if (socket >= 0) {
        r = library.sanlock_restrict(socket, SANLK_RESTRICT_SIGTERM);
        if (r < 0) {
            close(socket);
            return sanlock_lease_fail(r, "cannot register for", "disk leases", err);
        }
    }
    return socket;
}

int sanlock_lease_format(const char *file, const char *name, struct error *err)
{
    struct sanlk_lockspace space = {0};
    struct lease lease;
    const char *slash = strrchr(file, '/');
    uint32_t timeout;
    int r = sanlock_lease_load(err);
    if (!r)
        r = set_lease_location(&lease, file, err);
    if (r)
        return r;
    snprintf(space.host_id_disk.path, sizeof(space.host_id_disk.path), "%.*s/" SANLOCK_LOCKSPACE,
             (int)(slash - file), file);
    r = library.sanlock_read_lockspace(&space, 0, &timeout);
    if (r < 0)
        return sanlock_lease_fail(r, "cannot access lockspace", space.host_id_disk.path, err);
    memcpy(lease.resource.lockspace_name, space.name, SANLK_NAME_LEN);
    snprintf(lease.resource.name, SANLK_NAME_LEN, "%s", name);
    r = library.sanlock_write_resource(&lease.resource, 0, 0, 0);
    return r < 0 ? sanlock_lease_fail(r, "cannot initialize the lease in", file, err) : 0;
}

static bool is_held(int code)
{
    static const int codes[] = {-EEXIST,
                                -EAGAIN,
                                -EBUSY,
                                SANLK_ACQUIRE_IDLIVE,
                                SANLK_ACQUIRE_OWNED,
                                SANLK_ACQUIRE_OTHER,
                                SANLK_ACQUIRE_OWNED_RETRY,
                                SANLK_DBLOCK_LVER,
                                SANLK_DBLOCK_MBAL};
    for (unsigned i = 0; i < sizeof(codes) / sizeof(codes[0]); i++)
        if (code == codes[i])
            return true;
    return false;
}

int sanlock_lease_take(int socket, const char *file, struct error *err)
{
    struct lease lease;
    struct sanlk_resource *list[] = {&lease.resource};
    int r = sanlock_lease_read_lease(&lease, file, err);
    if (r)
        return r;
    r = library.sanlock_acquire(socket, -1, SANLK_ACQUIRE_OWNER_NOWAIT, 1, list, NULL);
    if (is_held(r))
        return error_set(err, EAGAIN, "the lease in '%s' is held by another process or host", file);
    if (r == -ENOSPC)
        return error_set(err, ENOTCONN,
                         "cannot lock '%s': this host hasn't joined the pool's lockspace (see "
                         "`sanlock client status`)",
                         file);
    return r < 0 ? sanlock_lease_fail(r, "cannot acquire the lease in", file, err) : 0;
}

int sanlock_lease_drop(int socket, const char *file)
{
    struct lease lease;
    struct sanlk_resource *list[] = {&lease.resource};
    struct error err = {0};
    int r = sanlock_lease_read_lease(&lease, file, &err);
    return r ? r : library.sanlock_release(socket, -1, 0, 1, list);
}
