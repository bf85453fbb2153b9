#include "libvirt/server.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/log.h"
#include "base/process/process_spawn.h"
#include "base/process/service_manager.h"
#include "base/wait_ready.h"
#include "libvirt/session.h"

// Root's socket is outside of its private runtime directory, so that a group can be given access.
#define SOCKET_OF_ROOT "/run/ferry-libvirt.sock"

static int server_bind(const char *runtime_dir, const char *wanted, struct error *err)
{
    struct runtime_dir dir;
    char own[PATH_MAX + 16] = SOCKET_OF_ROOT;
    int r = runtime_dir_open(&dir, runtime_dir, err);
    if (r)
        return r;
    if (strcmp(dir.path, RUNTIME_DIR_OF_ROOT) != 0)
        snprintf(own, sizeof(own), "%s/.libvirt.sock", dir.path);
    runtime_dir_close(&dir);
    r = local_socket_listen(wanted ?: own, err);
    return r == -EADDRINUSE ? error_set(err, EADDRINUSE,
                                        "libvirtd or another server listens at '%s': stop that "
                                        "server and its socket units, or choose another --socket",
                                        wanted ?: own)
                            : r;
}

int libvirt_server_listen(const char *runtime_dir, const char *wanted, char path[PATH_MAX],
                          struct error *err)
{
    struct sockaddr_storage storage = {0};
    const struct sockaddr_un *address = (const struct sockaddr_un *)&storage;
    socklen_t length = sizeof(storage);
    int fd = service_manager_take_socket();
    if (fd >= 0 && wanted)
        return error_set(err, EINVAL, "the socket unit has chosen the socket: leave out --socket");
    if (fd < 0)
        fd = server_bind(runtime_dir, wanted, err);
    if (fd < 0)
        return fd;
    if (getsockname(fd, (struct sockaddr *)&storage, &length) == 0 &&
        storage.ss_family == AF_UNIX && realpath(address->sun_path, path))
        return fd;
    close(fd);
    return error_set(err, EINVAL,
                     "the socket must be a Unix socket with a path, because only its permissions "
                     "keep other users out");
}

static int server_start_session(int client, const char *runtime_dir)
{
    enum { CLIENT_FD = 3 };
    const pid_t pid = process_fork(&(struct process_spawn){
        .fds = {-1, -1, STDERR_FILENO, client}, .fd_count = 4, .death_signal = SIGTERM});
    if (pid != 0)
        return pid < 0 ? pid : 0;
    fcntl(CLIENT_FD, F_SETFD, FD_CLOEXEC);
    libvirt_session_run(CLIENT_FD, runtime_dir);
    _exit(0);
}

int libvirt_server_run(int listener, const char *runtime_dir, struct error *err)
{
    signal(SIGCHLD, SIG_IGN); // the kernel reaps the connections' processes
    for (;;) {
        wait_ready(listener, POLLIN, UINT64_MAX);
        auto_close int client = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
        int r = client < 0 ? -errno : server_start_session(client, runtime_dir);
        if (r == -EINVAL || r == -EOPNOTSUPP)
            return error_set_errno(err, -r, "accepting a connection");
        if (r && r != -EINTR && r != -ECONNABORTED) {
            log_warning("accepting a connection: %s", strerror(-r));
            clock_sleep_ns(NSEC_PER_SEC / 10);
        }
    }
}
