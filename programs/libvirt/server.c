#include "programs/libvirt/server.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/log.h"
#include "base/process/process_spawn.h"
#include "base/process/service_manager.h"
#include "host/machines/host_path.h"
#include "programs/libvirt/session.h"

// Root's socket is outside of its private runtime directory, so that a group can be given access.
#define SOCKET_OF_ROOT   "/run/ferry-libvirt.sock"
#define READ_ONLY_SUFFIX "-ro"

enum { FULL_ACCESS, READ_ONLY, SOCKETS };

// Takes a listening socket, or the error of making one.
static int server_add(struct libvirt_sockets *sockets, int fd, bool may_be_read_only,
                      struct error *err)
{
    struct sockaddr_storage storage = {0};
    const struct sockaddr_un *address = (const struct sockaddr_un *)&storage;
    socklen_t length = sizeof(storage);
    char path[PATH_MAX];
    if (fd < 0)
        return fd;
    if (getsockname(fd, (struct sockaddr *)&storage, &length) != 0 ||
        storage.ss_family != AF_UNIX || !realpath(address->sun_path, path))
        return error_set(err, EINVAL,
                         "a path-based Unix socket is required, because access control relies on "
                         "file permissions");
    const bool is_read_only =
        may_be_read_only && strcmp(strrchr(path, '-') ?: "", READ_ONLY_SUFFIX) == 0;
    int *place = &sockets->fds[is_read_only ? READ_ONLY : FULL_ACCESS];
    if (*place >= 0)
        return error_set(err, EINVAL, "unexpected extra socket '%s'", path);
    *place = fd;
    if (!is_read_only || sockets->fds[FULL_ACCESS] < 0)
        strcpy(sockets->path, path);
    return 0;
}

static int server_listen_at(const char *path, const char *suffix, struct error *err)
{
    char whole[PATH_MAX + 32];
    snprintf(whole, sizeof(whole), "%s%s", path, suffix);
    const int fd = local_socket_listen(whole, err);
    return fd == -EADDRINUSE ? error_set(err, EADDRINUSE,
                                         "'%s' is in use by libvirtd or another server. Stop that "
                                         "server and its socket units, or use a different --socket",
                                         whole)
                             : fd;
}

static int server_bind(const char *runtime_dir, const char *wanted, struct libvirt_sockets *sockets,
                       struct error *err)
{
    struct runtime_dir dir;
    char own[PATH_MAX + 16] = SOCKET_OF_ROOT;
    int r = wanted ? host_path_check_socket(wanted, runtime_dir, err) : 0;
    if (!r)
        r = runtime_dir_open(&dir, runtime_dir, err);
    if (r)
        return r;
    if (strcmp(dir.path, RUNTIME_DIR_OF_ROOT) != 0)
        snprintf(own, sizeof(own), "%s/.libvirt.sock", dir.path);
    runtime_dir_close(&dir);
    const char *path = wanted ?: own;
    return server_add(sockets, server_listen_at(path, "", err), false, err)
               ?: server_add(sockets, server_listen_at(path, READ_ONLY_SUFFIX, err), true, err);
}

int libvirt_server_listen(const char *runtime_dir, const char *wanted,
                          struct libvirt_sockets *sockets, struct error *err)
{
    const unsigned passed = service_manager_take_sockets();
    int r = 0;
    *sockets = (struct libvirt_sockets){.fds = {-1, -1}};
    if (passed && wanted)
        return error_set(err, EINVAL, "--socket cannot be used with socket activation");
    for (unsigned i = 0; i < passed && !r; i++)
        r = server_add(sockets, SERVICE_MANAGER_FIRST_FD + (int)i, true, err);
    return passed ? r : server_bind(runtime_dir, wanted, sockets, err);
}

static int server_accept(int listener, const char *runtime_dir, bool is_read_only)
{
    enum { CLIENT_FD = 3 };
    auto_close int client = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
    if (client < 0)
        return -errno;
    const pid_t pid = process_fork(&(struct process_spawn){
        .fds = {-1, -1, STDERR_FILENO, client}, .fd_count = 4, .death_signal = SIGTERM});
    if (pid != 0)
        return pid < 0 ? pid : 0;
    fcntl(CLIENT_FD, F_SETFD, FD_CLOEXEC);
    libvirt_session_run(CLIENT_FD, runtime_dir, is_read_only);
    _exit(0);
}

int libvirt_server_run(const struct libvirt_sockets *sockets, const char *runtime_dir,
                       struct error *err)
{
    signal(SIGCHLD, SIG_IGN); // the kernel reaps the connections' processes
    for (;;) {
        struct pollfd fds[SOCKETS] = {{.fd = sockets->fds[FULL_ACCESS], .events = POLLIN},
                                      {.fd = sockets->fds[READ_ONLY], .events = POLLIN}};
        int r = poll(fds, SOCKETS, -1) < 0 ? -errno : 0;
        for (unsigned i = 0; i < SOCKETS && !r; i++)
            if (fds[i].revents)
                r = server_accept(fds[i].fd, runtime_dir, i == READ_ONLY);
        if (r == -EINVAL || r == -EOPNOTSUPP)
            return error_set_errno(err, -r, "cannot accept a connection");
        if (r && r != -EINTR && r != -ECONNABORTED) {
            log_warning("cannot accept a connection: %s", strerror(-r));
            clock_sleep_ns(NSEC_PER_SEC / 10);
        }
    }
}
