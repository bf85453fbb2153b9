#include "base/sandbox/sandbox.h"

#include <fcntl.h>
#include <linux/capability.h>
#include <linux/landlock.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/fsuid.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/filter/thread_filter.h"
#include "base/log.h"
#include "base/sandbox/sandbox_namespaces.h"
#include "base/sandbox/sandbox_user.h"

// ---- landlock (Documentation/userspace-api/landlock.rst) ----

// Constants that are newer than the headers of some supported distributions, with the landlock
// version that introduced them.
#define ACCESS_TRUNCATE  (1u << 14) // 3
#define ACCESS_IOCTL_DEV (1u << 15) // 5
#define NET_BIND_TCP     (1u << 0)  // 4
#define NET_CONNECT_TCP  (1u << 1)  // 4
#define RULE_NET_PORT    2          // 4
#define SCOPE_ABSTRACT   (1u << 0)  // 6
#define SCOPE_SIGNAL     (1u << 1)  // 6

struct ruleset {
    uint64_t handled_files, handled_network, scoped;
};

#define READ (LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_READ_DIR)
#define OWN                                                                                        \
    (READ | LANDLOCK_ACCESS_FS_WRITE_FILE | LANDLOCK_ACCESS_FS_REMOVE_FILE |                       \
     LANDLOCK_ACCESS_FS_MAKE_REG | LANDLOCK_ACCESS_FS_MAKE_SOCK | ACCESS_TRUNCATE)
#define EVERYTHING_OF_1 ((1u << 13) - 1)

// Paths that stay readable: what the dynamic linker needs to load a library, and what the kernel
// reports about this process and about the holders of locks. Other processes' files in /proc reveal
// nothing secret, because landlock keeps this process from tracing processes outside of it.
const struct sandbox_readable sandbox_readable[] = {
    {"/usr/lib", READ},
    {"/usr/lib64", READ},
    {"/usr/local/lib", READ},
    {"/lib", READ},
    {"/lib64", READ},
    {"/etc/ld.so.cache", LANDLOCK_ACCESS_FS_READ_FILE},
    {"/etc/gnutls", READ},
    {"/etc/crypto-policies", READ},
    {"/usr/share/crypto-policies", READ},
    {"/proc", READ},
    {0},
};

static int landlock_version(void)
{
    long version = syscall(SYS_landlock_create_ruleset, NULL, 0, LANDLOCK_CREATE_RULESET_VERSION);
    return version < 0 ? 0 : (int)version;
}

static int allow(int ruleset, int fd, uint64_t access, const struct ruleset *handled)
{
    struct landlock_path_beneath_attr rule = {.allowed_access = access & handled->handled_files,
                                              .parent_fd = fd};
    return syscall(SYS_landlock_add_rule, ruleset, LANDLOCK_RULE_PATH_BENEATH, &rule, 0) < 0
               ? -errno
               : 0;
}

static int allow_name(int ruleset, int dir, const char *name, uint64_t access,
                      const struct ruleset *handled)
{
    auto_close int fd = openat(dir, name, O_PATH | O_CLOEXEC);
    if (fd < 0)
        return 0; // a path that does not exist needs no rule
    return allow(ruleset, fd, access, handled);
}

static int allow_port(int ruleset, uint16_t port)
{
    const struct {
        uint64_t access, port;
    } rule = {NET_CONNECT_TCP, port};
    return syscall(SYS_landlock_add_rule, ruleset, RULE_NET_PORT, &rule, 0) < 0 ? -errno : 0;
}

static int add_rules(int ruleset, const struct sandbox_access *allowed,
                     const struct ruleset *handled)
{
    const struct sandbox_readable *readable =
        allowed->readable ? allowed->readable : sandbox_readable;
    const bool has_directory =
        !allowed->keeps_network || allowed->is_peer || allowed->has_file_tree;
    int r = !has_directory || allowed->machine_dir < 0
                ? 0
                : allow(ruleset, allowed->machine_dir,
                        OWN | (allowed->has_file_tree ? LANDLOCK_ACCESS_FS_MAKE_DIR : 0), handled);
    for (unsigned i = 0; i < allowed->cgroups && r == 0; i++) {
        r = allow(ruleset, allowed->cgroup_dirs[i],
                  READ | LANDLOCK_ACCESS_FS_WRITE_FILE | LANDLOCK_ACCESS_FS_REMOVE_DIR, handled);
        if (r == 0)
            r = allow(ruleset, allowed->cgroup_parents[i],
                      LANDLOCK_ACCESS_FS_READ_DIR | LANDLOCK_ACCESS_FS_REMOVE_DIR, handled);
    }
    for (; readable->path && r == 0; readable++)
        r = allow_name(ruleset, AT_FDCWD, readable->path, readable->access, handled);
    if (handled->handled_network & NET_CONNECT_TCP)
        for (const uint16_t *port = allowed->tcp_ports; *port && r == 0; port++)
            r = allow_port(ruleset, *port);
    return r;
}

// Returns a new descriptor, or -errno with a message.
static int sandbox_create_ruleset(const struct sandbox_access *allowed, int version,
                                  struct ruleset *out, struct error *err)
{
    struct ruleset handled = {.handled_files = EVERYTHING_OF_1};
    size_t size = offsetof(struct ruleset, handled_network);
    if (version >= 2)
        handled.handled_files |= LANDLOCK_ACCESS_FS_REFER;
    if (version >= 3)
        handled.handled_files |= ACCESS_TRUNCATE;
    if (version >= 4) {
        if (!allowed->is_peer && !allowed->binds_ports)
            handled.handled_network = NET_BIND_TCP; // listening sockets were bound before
        if (allowed->tcp_ports)
            handled.handled_network |= NET_CONNECT_TCP;
        size = offsetof(struct ruleset, scoped);
    }
    if (version >= 5)
        handled.handled_files |= ACCESS_IOCTL_DEV;
    if (version >= 6) {
        handled.scoped = SCOPE_ABSTRACT | SCOPE_SIGNAL;
        size = sizeof(handled);
    }
    *out = handled;
    int ruleset = (int)syscall(SYS_landlock_create_ruleset, &handled, size, 0);
    return ruleset < 0 ? error_set_errno(err, errno, "sandbox: cannot create Landlock rules")
                       : ruleset;
}

// `r` is the result of adding the rules.
static int sandbox_apply_ruleset(int ruleset, int r, struct error *err)
{
    if (r == 0 && syscall(SYS_landlock_restrict_self, ruleset, 0) < 0)
        r = -errno;
    return r < 0 ? error_set_errno(err, -r, "sandbox: cannot apply Landlock rules") : 0;
}

static int shut_paths(const struct sandbox_access *allowed, int version, struct error *err)
{
    struct ruleset handled;
    auto_close int ruleset = sandbox_create_ruleset(allowed, version, &handled, err);
    if (ruleset < 0)
        return ruleset;
    return sandbox_apply_ruleset(ruleset, add_rules(ruleset, allowed, &handled), err);
}

int sandbox_limit_to_tree(int top, bool writes, struct error *err)
{
    const uint64_t changes = OWN | LANDLOCK_ACCESS_FS_MAKE_DIR | LANDLOCK_ACCESS_FS_MAKE_SYM;
    const int version = landlock_version();
    struct ruleset handled;
    if (!version)
        return 0;
    auto_close int ruleset =
        sandbox_create_ruleset(&(struct sandbox_access){0}, version, &handled, err);
    if (ruleset < 0)
        return ruleset;
    int r = prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 ? 0 : -errno;
    if (!r && top >= 0)
        r = allow(ruleset, top, writes ? changes : READ, &handled);
    return sandbox_apply_ruleset(ruleset, r, err);
}

// ---- capabilities, limits ----

int sandbox_drop_capabilities(uint64_t kept, struct error *err)
{
    // Also drops them from the bounding set, which only root may do. A failure does no harm,
    // because with no_new_privs an executed program gains nothing. It keeps what stays in the set.
    for (int c = 0; prctl(PR_CAPBSET_READ, c, 0, 0, 0) >= 0; c++)
        if (!(kept >> c & 1))
            prctl(PR_CAPBSET_DROP, c, 0, 0, 0);
    prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0);
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct data[_LINUX_CAPABILITY_U32S_3] = {{0}};
    int r = kept ? (int)syscall(SYS_capget, &header, data) : 0;
    for (unsigned i = 0; i < _LINUX_CAPABILITY_U32S_3; i++) {
        data[i].permitted &= (uint32_t)(kept >> 32 * i);
        data[i].effective = data[i].permitted;
        data[i].inheritable = 0;
    }
    if (r < 0 || syscall(SYS_capset, &header, data) < 0)
        return error_set_errno(err, errno, "sandbox: cannot drop capabilities");
    return 0;
}

static void lower(int resource, rlim_t limit)
{
    struct rlimit now;
    if (getrlimit(resource, &now) < 0)
        return;
    if (now.rlim_max == RLIM_INFINITY || now.rlim_max > limit)
        now.rlim_max = limit;
    // The soft limit only protects programs that cannot handle more descriptors. ferry can.
    now.rlim_cur = now.rlim_max;
    if (setrlimit(resource, &now) < 0)
        log_warning("sandbox: cannot lower resource limit %d", resource);
}

void sandbox_allow_descriptors(void)
{
    enum { DESCRIPTORS = 16384 }; // mostly eventfds: two for each queue of a device
    lower(RLIMIT_NOFILE, DESCRIPTORS);
}

// Lowers resource limits. The size of files stays unlimited: disks may be added and resized later,
// and a lowered limit cannot be raised again.
static void limit(void)
{
    lower(RLIMIT_CORE, 0); // a core file would contain the guest's memory
    sandbox_allow_descriptors();
    lower(RLIMIT_MSGQUEUE, 0);
}

// ---- entering the sandbox ----

void sandbox_find_abilities(struct sandbox_abilities *abilities)
{
    *abilities = (struct sandbox_abilities){.filters = thread_filter_is_available(),
                                            .landlock = landlock_version()};
}

int sandbox_shut(const struct sandbox_access *allowed, struct error *err)
{
    struct sandbox_abilities has;
    struct error why = {0};
    sandbox_find_abilities(&has);
    // Filters come first: they set no_new_privs, without which only root may use landlock.
    int r = thread_filter_arm();
    if (r < 0)
        return error_set_errno(err, -r,
                               "sandbox: this kernel doesn't support seccomp filters (use "
                               "--sandbox off to run unprotected)");
    // Namespaces come before landlock, which forbids every mount.
    bool namespaces = !allowed->keeps_network && sandbox_enter_namespaces(allowed, &why) == 0;
    if (allowed->has_own_root)
        *allowed->has_own_root = namespaces;
    if (allowed->user) {
        r = sandbox_user_become(allowed->user, err);
        if (r < 0)
            return r;
        log_info("sandbox: running as dedicated user %u", (unsigned)allowed->user);
        if (namespaces && sandbox_enter_user_namespace(0, &why) < 0)
            log_warning("sandbox: user namespace unavailable: %s", why.message);
    }
    if (has.landlock)
        r = shut_paths(allowed, has.landlock, err);
    if (allowed->file_user) // has no effect for other users, and in containers without that user
        setfsuid(allowed->file_user);
    if (r == 0)
        r = sandbox_drop_capabilities(allowed->capabilities, err);
    if (r < 0)
        return r;
    limit();
    log_info("sandbox: system call filters, %s%s", namespaces ? "namespaces, " : "",
             allowed->capabilities ? "reduced capabilities" : "no capabilities");
    if (has.landlock)
        log_info("sandbox: landlock %d", has.landlock);
    if (!namespaces && !allowed->keeps_network)
        log_warning("sandbox: namespace isolation unavailable: %s", why.message);
    if (!has.landlock)
        log_warning("sandbox: this kernel doesn't support Landlock%s",
                    namespaces ? "" : ", so files are protected only by their permissions");
    return 0;
}

void sandbox_filter_main(void)
{
    thread_filter_enter(THREAD_FILTER_MAIN);
}
