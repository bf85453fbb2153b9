#include "base/sandbox/sandbox_namespaces.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/mount.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"

// Declarations from <sys/mount.h>. Older C libraries cannot include it together with
// <linux/mount.h>.
int mount(const char *source, const char *target, const char *type, unsigned long flags,
          const void *data);
int umount2(const char *target, int flags);
#define UMOUNT_DETACH 2

// The directory over which the new root is mounted first. Every host has it. Its
// contents do not matter, because the new root then leaves this place.
#define STAGING_DIRECTORY "/proc"

#define MACHINE_DIR "/machine" // the machine's own directory, within the new root

enum { TREES_LIMIT = 16 };

// A part of the old tree. It is cloned while it still has a path.
struct tree {
    int fd;
    bool is_directory;
    char path[PATH_MAX]; // in the new tree, without the leading slash
};

struct staging {
    struct tree trees[TREES_LIMIT];
    unsigned count;
    const struct sandbox_readable *readable;
};

// ---- entering ----

static int write_map(const char *file, const char *text)
{
    auto_close int fd = open(file, O_WRONLY | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    return write(fd, text, strlen(text)) < 0 ? -errno : 0;
}

// Maps this user and group, which have the IDs `user` and `group` outside, to `inside`, or to
// themselves if it is 0. A process without privileges outside of the namespace may map no others.
static int map_ids(uid_t user, gid_t group, uid_t inside)
{
    char users[40], groups[40];
    snprintf(users, sizeof(users), "%u %u 1", inside ? inside : user, user);
    snprintf(groups, sizeof(groups), "%u %u 1", inside ? inside : group, group);
    int r = write_map("/proc/self/setgroups", "deny");
    if (r == 0)
        r = write_map("/proc/self/uid_map", users);
    return r == 0 ? write_map("/proc/self/gid_map", groups) : r;
}

static bool sandbox_namespaces_try_rights(void)
{
    const uid_t user = geteuid();
    const gid_t group = getegid();
    const struct mount_attr apart = {.propagation = MS_PRIVATE};
    if (unshare(CLONE_NEWUSER | CLONE_NEWNS) != 0 || map_ids(user, group, 0) != 0)
        return false;
    return syscall(SYS_mount_setattr, AT_FDCWD, "/", AT_RECURSIVE, &apart, sizeof(apart)) == 0;
}

// Ubuntu's AppArmor lets ordinary users create a user namespace, but gives them no capabilities in
// it, unless the program's profile allows that. Such a namespace is useless, and a process cannot
// leave it again. So a child tries it first. Hosts without that restriction save the child's time.
static bool is_powerless(void)
{
    char value[8];
    int status = -1;
    bounded_read_file(value, sizeof(value),
                      "/proc/sys/kernel/apparmor_restrict_unprivileged_userns");
    if (!*value || *value == '0' || geteuid() == 0)
        return false;
    const pid_t child = _Fork();
    if (child == 0)
        _exit(sandbox_namespaces_try_rights() ? EXIT_SUCCESS : EXIT_FAILURE);
    while (child > 0 && waitpid(child, &status, 0) < 0 && errno == EINTR)
        continue;
    return status != 0;
}

static int powerless_error(struct error *err)
{
    return error_set(err, EPERM,
                     "AppArmor is restricting user namespaces for this program. To add ferry's "
                     "profile, install the ferry package or run: sudo make install");
}

int sandbox_enter_user_namespace(uid_t inside, struct error *err)
{
    uid_t user = geteuid();
    gid_t group = getegid();
    if (inside && is_powerless())
        return powerless_error(err);
    int r = unshare(CLONE_NEWUSER) < 0 ? -errno : map_ids(user, group, inside);
    return r < 0 ? error_set_errno(err, -r, "cannot create the namespace") : 0;
}

static int sandbox_namespaces_enter(bool as_root, struct error *err)
{
    uid_t user = geteuid();
    gid_t group = getegid();
    const int others = CLONE_NEWNS | CLONE_NEWNET;
    if (as_root && unshare(others) == 0)
        return 0;
    if (is_powerless())
        return powerless_error(err);
    if (unshare(CLONE_NEWUSER | others) == 0) {
        int r = map_ids(user, group, 0);
        return r < 0 ? error_set_errno(err, -r, "cannot map the user ID") : 0;
    }
    int code = errno;
    // If user namespaces are disabled, root can do without one.
    if (unshare(others) == 0)
        return 0;
    return error_set(
        err, code, "%s",
        code == ENOSPC
            ? "namespace limit reached (check user.max_user_namespaces and related sysctls)"
        : code == EPERM ? "the kernel or container doesn't allow this user to create namespaces"
                        : strerror(code));
}

// ---- the new tree ----

static int clone_tree(struct staging *staging, const char *from, const char *to, bool read_only)
{
    struct tree *tree = &staging->trees[staging->count];
    struct stat st;
    struct mount_attr attributes = {.attr_set = MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV |
                                                (read_only ? MOUNT_ATTR_RDONLY : 0)};
    tree->fd = (int)syscall(SYS_open_tree, AT_FDCWD, from,
                            OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | AT_RECURSIVE);
    if (tree->fd < 0)
        return errno == ENOENT ? 0 : -errno; // a path that does not exist is left out
    staging->count++;
    if (fstat(tree->fd, &st) < 0 ||
        syscall(SYS_mount_setattr, tree->fd, "", AT_EMPTY_PATH | AT_RECURSIVE, &attributes,
                sizeof(attributes)) < 0)
        return -errno;
    tree->is_directory = S_ISDIR(st.st_mode);
    snprintf(tree->path, sizeof(tree->path), "%s", to + (*to == '/'));
    return 0;
}

// Finds the path of an open directory.
static int path_of(int fd, char *out)
{
    char link[40];
    snprintf(link, sizeof(link), "/proc/self/fd/%d", fd);
    ssize_t n = readlink(link, out, PATH_MAX - 1);
    if (n <= 0)
        return n < 0 ? -errno : -ENOENT;
    out[n] = 0;
    return *out == '/' ? 0 : -ENOENT;
}

static int clone_trees(struct staging *staging, const struct sandbox_access *allowed)
{
    char own[40], machine[PATH_MAX];
    int r = allowed->machine_dir < 0 ? 0 : path_of(allowed->machine_dir, machine);
    // Clones only the machine's own directory. The directories beside it contain the control
    // sockets of ferryd and other machines.
    if (r == 0 && allowed->machine_dir >= 0)
        r = clone_tree(staging, machine, MACHINE_DIR, false);
    if (r < 0)
        return r;
    // An older kernel refuses the attribute. Links then lead to nothing outside the new root.
    const struct mount_attr no_links = {.attr_set = MOUNT_ATTR_NOSYMFOLLOW};
    if (allowed->has_file_tree && staging->count)
        syscall(SYS_mount_setattr, staging->trees[0].fd, "", AT_EMPTY_PATH | AT_RECURSIVE,
                &no_links, sizeof(no_links));
    // Clones only this process's part of /proc, which hides other processes.
    snprintf(own, sizeof(own), "/proc/%d", (int)getpid());
    r = clone_tree(staging, own, "proc/self", false);
    for (const struct sandbox_readable *readable = staging->readable; readable->path && r == 0;
         readable++) {
        struct stat st;
        bool is_link = lstat(readable->path, &st) == 0 && S_ISLNK(st.st_mode);
        // copy_links() copies links (/lib, on most hosts). Their targets are in the list too.
        if (strcmp(readable->path, "/proc") != 0 && !is_link)
            r = clone_tree(staging, readable->path, readable->path, true);
    }
    return r;
}

static int make_parents(char *path)
{
    for (char *slash = strchr(path, '/'); slash; slash = strchr(slash + 1, '/')) {
        *slash = 0;
        int r = mkdir(path, 0755) < 0 && errno != EEXIST ? -errno : 0;
        *slash = '/';
        if (r < 0)
            return r;
    }
    return 0;
}

static int put_tree(struct tree *tree)
{
    int r = make_parents(tree->path);
    if (r < 0)
        return r;
    if (tree->is_directory) {
        if (mkdir(tree->path, 0755) < 0 && errno != EEXIST)
            return -errno;
    } else {
        int fd = open(tree->path, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
        if (fd < 0)
            return -errno;
        close(fd);
    }
    return syscall(SYS_move_mount, tree->fd, "", AT_FDCWD, tree->path, MOVE_MOUNT_F_EMPTY_PATH) < 0
               ? -errno
               : 0;
}

static int copy_links(const struct staging *staging)
{
    char to[PATH_MAX];
    for (const struct sandbox_readable *r = staging->readable; r->path; r++) {
        ssize_t n = readlink(r->path, to, sizeof(to) - 1);
        if (n <= 0)
            continue;
        to[n] = 0;
        if (symlink(to, r->path + 1) < 0)
            return -errno;
    }
    return 0;
}

// Fills the current directory, which becomes the new root.
static int sandbox_namespaces_fill(struct staging *staging)
{
    int r = 0;
    const mode_t mask = umask(022); // root's process becomes another user, who needs these paths
    for (unsigned i = 0; i < staging->count && r == 0; i++)
        r = put_tree(&staging->trees[i]);
    umask(mask);
    return r == 0 ? copy_links(staging) : r;
}

// Reopens the machine's directory below the new root. The old descriptor leads to the host's tree.
static int reopen(const struct sandbox_access *allowed)
{
    auto_close int machine = open(MACHINE_DIR, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (machine < 0)
        return -errno;
    flock(machine, LOCK_SH | LOCK_NB); // as the old one was, against systemd-tmpfiles
    return dup3(machine, allowed->machine_dir, O_CLOEXEC) < 0 ? -errno : 0;
}

static int mount_root(void)
{
    const struct mount_attr apart = {.propagation = MS_PRIVATE};
    if (syscall(SYS_mount_setattr, AT_FDCWD, "/", AT_RECURSIVE, &apart, sizeof(apart)) < 0 ||
        mount("ferry", STAGING_DIRECTORY, "tmpfs", MS_NOSUID | MS_NODEV | MS_NOEXEC,
              "mode=755,size=64k,nr_inodes=64") < 0)
        return -errno;
    return chdir(STAGING_DIRECTORY) < 0 ? -errno : 0;
}

static int become_root(void)
{
    if (syscall(SYS_pivot_root, ".", ".") == 0)
        return umount2(".", UMOUNT_DETACH) < 0 ? -errno : 0;
    // pivot_root(2) cannot replace an initramfs. So the new root is moved over it, and
    // the initramfs no longer has a path.
    return mount(".", "/", NULL, MS_MOVE, NULL) < 0 || chroot(".") < 0 ? -errno : 0;
}

// Replaces the root directory:
// 1. Mount an empty tmpfs over a directory of the old tree.
// 2. Attach the cloned trees to it.
// 3. Make it the root, which puts the old root on top of it.
// 4. Unmount the old root. The process then holds nothing of it, so the host can unmount its file
//    systems.
static int change_root(struct staging *staging, const struct sandbox_access *allowed)
{
    const struct mount_attr read_only = {.attr_set = MOUNT_ATTR_RDONLY};
    int r = mount_root();
    if (r < 0)
        return r;
    r = sandbox_namespaces_fill(staging);
    if (r == 0)
        r = become_root();
    if (r < 0) {
        // The old root stays in use, and needs its /proc back.
        if (chdir("/") == 0)
            umount2(STAGING_DIRECTORY, UMOUNT_DETACH);
        return r;
    }
    if (chdir("/") < 0 ||
        syscall(SYS_mount_setattr, AT_FDCWD, "/", 0, &read_only, sizeof(read_only)) < 0)
        return -errno;
    return allowed->machine_dir < 0 ? 0 : reopen(allowed);
}

int sandbox_enter_namespaces(const struct sandbox_access *allowed, struct error *err)
{
    auto_free struct staging *staging = calloc(1, sizeof(*staging));
    if (!staging)
        return error_set_errno(err, ENOMEM, "cannot prepare the sandbox");
    staging->readable = allowed->readable ? allowed->readable : sandbox_readable;
    int r = sandbox_namespaces_enter(allowed->user != 0 || allowed->has_file_tree, err);
    if (r == 0) {
        r = clone_trees(staging, allowed);
        if (r == 0)
            r = change_root(staging, allowed);
        if (r < 0)
            error_set_errno(err, -r, "cannot create the root directory");
    }
    for (unsigned i = 0; i < staging->count; i++)
        close(staging->trees[i].fd);
    return r;
}

int sandbox_try_namespaces(struct error *err)
{
    struct error why = {0};
    int ends[2], status = 0;
    if (pipe2(ends, O_CLOEXEC) < 0)
        return error_set_errno(err, errno, "cannot create a pipe");
    pid_t child = _Fork();
    if (child == 0) {
        int r = sandbox_namespaces_enter(false, &why);
        if (r == 0)
            r = mount_root();
        if (r < 0 && !why.code)
            error_set_errno(&why, -r, "cannot create the root directory");
        if (r < 0 && write(ends[1], why.message, strlen(why.message)) < 0)
            _exit(2);
        _exit(r < 0 ? 1 : 0);
    }
    close(ends[1]);
    ssize_t n = read(ends[0], why.message, sizeof(why.message) - 1);
    why.message[n > 0 ? n : 0] = 0;
    close(ends[0]);
    while (child > 0 && waitpid(child, &status, 0) < 0 && errno == EINTR)
        continue;
    if (child > 0 && WIFEXITED(status) && WEXITSTATUS(status) == 0)
        return 0;
    return error_set(err, EPERM, "%s", n > 0 ? why.message : "cannot check for namespace support");
}
