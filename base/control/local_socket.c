#include "base/control/local_socket.h"

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/log.h"
#include "base/retry.h"

enum { BUSY_MS = 2000 }; // how long to wait until another listener on this path exits

static int fill_address(struct sockaddr_un *address, const char *path, struct error *err)
{
    size_t length = strlen(path);
    *address = (struct sockaddr_un){.sun_family = AF_UNIX};
    _Static_assert(sizeof(address->sun_path) == LOCAL_SOCKET_PATH_LIMIT, "sockaddr_un");
    if (length >= sizeof(address->sun_path))
        return error_set(err, ENAMETOOLONG,
                         "socket path '%s' is too long (%zu bytes, maximum: %zu). Use a shorter "
                         "name or runtime directory",
                         path, length, sizeof(address->sun_path) - 1);
    memcpy(address->sun_path, path, length + 1);
    return 0;
}

// Whether the socket at this address is no longer in use. If that is unknown, the answer is
// no. Connecting a datagram socket does not disturb a listener: the kernel refuses the connection
// if no process has the socket, and otherwise reports the wrong type (EPROTOTYPE).
static bool is_abandoned(const struct sockaddr_un *address)
{
    auto_close int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return false;
    int r = connect(fd, (const struct sockaddr *)address, sizeof(*address));
    return r != 0 && errno == ECONNREFUSED;
}

// Removes the socket that a dead process left at `path`, and no other file: the file is renamed
// first, and deleted only if it is still the one that was checked. Returns 0, -EBUSY if a process
// listens there, or -errno with a message.
static int remove_abandoned(const struct sockaddr_un *address, const char *path, struct error *err)
{
    char aside[PATH_MAX];
    struct stat checked, moved;
    if (lstat(path, &checked) != 0)
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "cannot create socket '%s'", path);
    if (!S_ISSOCK(checked.st_mode))
        return error_set(err, EEXIST,
                         "cannot create socket '%s': a file with that name already exists. Remove "
                         "it or use a different path",
                         path);
    if (!is_abandoned(address))
        return -EBUSY;
    snprintf(aside, sizeof(aside), "%s.old-%d", path, (int)getpid());
    if (renameat2(AT_FDCWD, path, AT_FDCWD, aside, RENAME_NOREPLACE) != 0)
        return errno == ENOENT
                   ? 0
                   : error_set_errno(err, errno, "cannot remove stale socket '%s'", path);
    if (lstat(aside, &moved) == 0 && moved.st_ino == checked.st_ino &&
        moved.st_dev == checked.st_dev)
        return unlink(aside) == 0
                   ? 0
                   : error_set_errno(err, errno, "cannot remove stale socket '%s'", path);
    // Another process has replaced the file in the meantime. Put its file back.
    renameat2(AT_FDCWD, aside, AT_FDCWD, path, RENAME_NOREPLACE);
    return -EBUSY;
}

static int report_busy(const char *path, struct error *err)
{
    return error_set(
        err, EADDRINUSE,
        "socket '%s' is in use by another process. Stop that process or use a different path",
        path);
}

// Binds to `path` and replaces an abandoned socket. Waits a moment for a listener that is about to
// exit, such as the helper of a machine that was just killed.
static int bind_path(int fd, const struct sockaddr_un *address, const char *path, struct error *err)
{
    struct retry retry = retry_begin(BUSY_MS, 20);
    while (bind(fd, (const struct sockaddr *)address, sizeof(*address)) != 0) {
        if (errno != EADDRINUSE)
            return error_set_errno(err, errno, "cannot create socket '%s'", path);
        int r = remove_abandoned(address, path, err);
        if (r == 0)
            continue;
        if (r != -EBUSY)
            return r;
        if (!retry_pause(&retry))
            return report_busy(path, err);
    }
    return 0;
}

int local_socket_clear(const char *path, struct error *err)
{
    struct sockaddr_un address;
    int r = fill_address(&address, path, err);
    if (r == 0)
        r = remove_abandoned(&address, path, err);
    return r == -EBUSY ? report_busy(path, err) : r;
}

int local_socket_check_path(const char *path, struct error *err)
{
    struct sockaddr_un address;
    struct stat st;
    char directory[LOCAL_SOCKET_PATH_LIMIT + 1];
    int r = fill_address(&address, path, err);
    if (r)
        return r;
    snprintf(directory, sizeof(directory), "%.*s.", (int)(basename(path) - path), path);
    if (access(directory, W_OK | X_OK) != 0)
        return error_set_errno(err, errno, "cannot access the directory for socket '%s'", path);
    if (lstat(path, &st) == 0 && (!S_ISSOCK(st.st_mode) || !is_abandoned(&address)))
        return error_set(err, EADDRINUSE, "socket path '%s' is already in use", path);
    return 0;
}

int local_socket_bind(const char *path, struct error *err)
{
    struct sockaddr_un address;
    int r = fill_address(&address, path, err);
    if (r)
        return r;
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot create a socket");
    // bind() creates the file with the mode of the socket (under the umask). So there is no moment
    // at which other users could connect.
    r = fchmod(fd, 0600) != 0 ? error_set_errno(err, errno, "cannot create socket '%s'", path)
                              : bind_path(fd, &address, path, err);
    if (r)
        close(fd);
    return r ? r : fd;
}

int local_socket_listen(const char *path, struct error *err)
{
    int fd = local_socket_bind(path, err);
    if (fd >= 0 && listen(fd, LOCAL_SOCKET_BACKLOG) != 0) {
        int r = error_set_errno(err, errno, "cannot listen on '%s'", path);
        close(fd);
        return r;
    }
    return fd;
}

// Linux applies this limit to connect(), too. -1 removes it.
static void local_socket_limit_sending(int fd, int timeout_ms)
{
    struct timeval limit = {0};
    if (timeout_ms >= 0) // a limit of zero would mean no limit
        limit = (struct timeval){timeout_ms / 1000, timeout_ms % 1000 * 1000 + 1};
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof(limit));
}

int local_socket_connect(const char *path, int timeout_ms, struct error *err)
{
    struct sockaddr_un address;
    int r = fill_address(&address, path, err);
    if (r)
        return r;
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot create a socket");
    if (timeout_ms >= 0)
        local_socket_limit_sending(fd, timeout_ms);
    if (TEMP_FAILURE_RETRY(connect(fd, (struct sockaddr *)&address, sizeof(address))) != 0) {
        r = errno == EAGAIN
                ? error_set(err, ETIMEDOUT, "the process listening on '%s' isn't responding", path)
                : error_set_errno(err, errno, "cannot connect to '%s'", path);
        close(fd);
        return r;
    }
    if (timeout_ms >= 0)
        local_socket_limit_sending(fd, -1);
    return fd;
}

// Whether this process's user namespace has a mapping for the user. A namespace that maps only this
// user shows root, and all other outside users, as one overflow ID. Each line of the map has the
// first ID inside, the first ID outside and their number (user_namespaces(7)).
static bool user_has_a_name(uid_t uid)
{
    unsigned first, outside, count;
    bool found = false;
    auto_fclose FILE *map = fopen("/proc/self/uid_map", "re");
    if (!map)
        return true;
    while (!found && fscanf(map, "%u %u %u", &first, &outside, &count) == 3)
        found = uid >= first && uid - first < count;
    return found;
}

static bool peer_is_allowed(int fd)
{
    struct ucred peer;
    socklen_t length = sizeof(peer);
    if (getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &length) != 0)
        return false;
    if (peer.uid == 0 || peer.uid == geteuid())
        return true;
    // The socket's mode lets only root and this user connect, and no other user has a descriptor of
    // it. So an unmapped user must be root.
    if (!user_has_a_name(peer.uid))
        return true;
    log_warning("rejected a connection from PID %d (UID %u)", (int)peer.pid, (unsigned)peer.uid);
    return false;
}

int local_socket_connect_now(const char *path)
{
    struct sockaddr_un address;
    if (fill_address(&address, path, NULL))
        return -ENAMETOOLONG;
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0 || connect(fd, (struct sockaddr *)&address, sizeof(address)) == 0)
        return fd < 0 ? -errno : fd;
    int r = -errno;
    close(fd);
    return r;
}

int local_socket_accept(int listen_fd)
{
    for (;;) {
        int fd = accept4(listen_fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
        if (fd >= 0) {
            if (peer_is_allowed(fd))
                return fd;
            close(fd);
        } else if (errno != EINTR && errno != ECONNABORTED) {
            return -errno;
        }
    }
}

pid_t local_socket_peer_pid(int fd)
{
    struct ucred peer;
    socklen_t length = sizeof(peer);
    return getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &length) == 0 ? peer.pid : 0;
}
