#include "base/sandbox/sandbox_user.h"

#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <linux/capability.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/file.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"

// A range that neither distributions nor systemd nor subordinate IDs use
// (https://systemd.io/UIDS-GIDS).
enum { FIRST_USER = 0x70000000, USERS = 8192 };

// One file for each ID that was used since the host booted. A machine locks the file while it uses
// the ID.
#define LOCKS "/run/ferry-users"

static bool is_mapped(uid_t user)
{
    unsigned first, outside, count;
    bool found = false;
    auto_fclose FILE *map = fopen("/proc/self/uid_map", "re");
    while (map && !found && fscanf(map, "%u %u %u", &first, &outside, &count) == 3)
        found = user >= first && user - first < count;
    return found;
}

static unsigned sandbox_user_number_of(const char *name)
{
    uint32_t hash = 2166136261u; // FNV-1a
    for (; *name; name++)
        hash = (hash ^ (uint8_t)*name) * 16777619u;
    return hash % USERS;
}

int sandbox_user_take(const char *name, uid_t *user, int *lock, struct error *err)
{
    char file[16];
    if (!is_mapped(FIRST_USER) || !is_mapped(FIRST_USER + USERS - 1))
        return error_set(err, EPERM, "this container has no spare user IDs for machines");
    if (mkdir(LOCKS, 0700) < 0 && errno != EEXIST)
        return error_set_errno(err, errno, "cannot create " LOCKS);
    auto_close int dir = open(LOCKS, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (dir < 0)
        return error_set_errno(err, errno, "cannot open " LOCKS);
    int r = -EAGAIN;
    for (unsigned i = 0, first = sandbox_user_number_of(name); i < USERS && r == -EAGAIN; i++) {
        *user = FIRST_USER + (first + i) % USERS;
        snprintf(file, sizeof(file), "%u", (unsigned)*user);
        *lock = openat(dir, file, O_RDONLY | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
        r = *lock < 0 || flock(*lock, LOCK_EX | LOCK_NB) < 0 ? -errno : 0;
        if (r < 0 && *lock >= 0)
            close(*lock);
    }
    return r < 0 ? error_set_errno(err, -r, "cannot find a free user ID in " LOCKS) : 0;
}

bool sandbox_user_is_machine(uid_t user)
{
    return user >= FIRST_USER && user < FIRST_USER + USERS;
}

// Makes the permitted capabilities effective again. Changing the user has cleared them.
static int restore_capabilities(void)
{
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct data[_LINUX_CAPABILITY_U32S_3];
    if (syscall(SYS_capget, &header, data) < 0)
        return -errno;
    for (unsigned i = 0; i < _LINUX_CAPABILITY_U32S_3; i++)
        data[i].effective = data[i].permitted;
    return syscall(SYS_capset, &header, data) < 0 ? -errno : 0;
}

int sandbox_user_become(uid_t user, struct error *err)
{
    // The process becomes dumpable again. Otherwise its part of /proc would belong to root. That is
    // safe, because no other process has this user.
    if (prctl(PR_SET_KEEPCAPS, 1, 0, 0, 0) < 0 || setgroups(0, NULL) < 0 ||
        setresgid(user, user, user) < 0 || setresuid(user, user, user) < 0 ||
        restore_capabilities() < 0 || prctl(PR_SET_DUMPABLE, 1, 0, 0, 0) < 0)
        return error_set_errno(err, errno, "sandbox: cannot switch to user %u", (unsigned)user);
    return 0;
}
