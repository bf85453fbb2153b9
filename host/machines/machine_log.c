#include "host/machines/machine_log.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <sys/file.h>
#include <sys/inotify.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/regular_file.h"
#include "host/machines/machine_client.h"
#include "vmm/control/console_hub.h"

// Returns where the last `*lines` lines start, and subtracts the number of lines found. The last
// line may still grow.
static off_t machine_log_find_tail(int fd, uint64_t *lines)
{
    char block[16 * 1024];
    struct stat st;
    off_t end = fstat(fd, &st) == 0 ? st.st_size : 0, at = end;
    if (!*lines)
        return end;
    while (at > 0) {
        size_t size = at < (off_t)sizeof(block) ? (size_t)at : sizeof(block);
        ssize_t n = pread(fd, block, size, at - (off_t)size);
        if (n != (ssize_t)size)
            return 0; // the log became shorter: print what it has now
        for (size_t i = size; i-- > 0;) {
            off_t next = at - (off_t)size + (off_t)i + 1;
            if (block[i] == '\n' && next != end && --*lines == 0)
                return next;
        }
        at -= (off_t)size;
    }
    *lines -= end > 0; // the first line
    return 0;
}

// Prints what follows offset *at, and advances *at.
static int machine_log_print_rest(int fd, off_t *at, const struct machine_log_request *request,
                                  struct error *err)
{
    char block[64 * 1024];
    struct stat st;
    if (fstat(fd, &st) != 0)
        return error_set_errno(err, errno, "cannot read the log");
    // The file became shorter: the console's log drops its older half when it is full, and ferry's
    // own log starts again.
    if (*at > st.st_size)
        *at = *at - CONSOLE_LOG_LIMIT / 2 > 0 && *at - CONSOLE_LOG_LIMIT / 2 <= st.st_size
                  ? *at - CONSOLE_LOG_LIMIT / 2
                  : 0;
    ssize_t n;
    while ((n = pread(fd, block, sizeof(block), *at)) > 0) {
        *at += n;
        int r = request->print(request->opaque, block, (size_t)n);
        if (r)
            return error_set_errno(err, -r, "cannot print the log");
    }
    return n < 0 ? error_set_errno(err, errno, "cannot read the log") : 0;
}

// Prints new output until the machine stops.
static int machine_log_follow(const struct runtime_dir *dir, const char *name, int fd,
                              const char *path, off_t *at,
                              const struct machine_log_request *request, struct error *err)
{
    enum { ALIVE_CHECK_MS = 300 };
    auto_close int watch_fd = inotify_init1(IN_CLOEXEC | IN_NONBLOCK);
    int r = 0;
    if (watch_fd < 0 || inotify_add_watch(watch_fd, path, IN_MODIFY | IN_CLOSE_WRITE) < 0) {
        r = error_set_errno(err, errno, "cannot watch '%s'", path);
        return r;
    }
    // A command outlasts its machine's process after a migration. Its writer locks the log.
    auto_close int process = request->command ? -1 : machine_client_open_process(dir, name, NULL);
    struct pollfd ready[] = {{.fd = watch_fd, .events = POLLIN}, {.fd = process, .events = POLLIN}};
    bool alive = true;
    while (alive && !r) {
        char events[4096];
        // Without a pidfd, such as while the machine starts or stops, poll the machine's lock.
        poll(ready, 2, ready[1].fd < 0 ? ALIVE_CHECK_MS : -1);
        if (ready[1].revents)
            ready[1].fd = -1;
        while (read(watch_fd, events, sizeof(events)) > 0)
            ;
        // Check first whether the machine is alive, then read. In the other order, the last output
        // of a machine that stops in between would be lost.
        alive = request->command ? flock(fd, LOCK_SH | LOCK_NB) != 0 && errno == EWOULDBLOCK
                                 : runtime_dir_may_run(dir, name);
        r = machine_log_print_rest(fd, at, request, err);
    }
    return r;
}

static int machine_log_open(const struct runtime_dir *dir, const char *name, const char *file,
                            const struct machine_log_request *request, char path[PATH_MAX])
{
    char whole[NAME_MAX];
    snprintf(whole, sizeof(whole), "%s%s", file, request->previous ? RUNTIME_PREVIOUS : "");
    int r = runtime_dir_path(dir, name, whole, path);
    return r ? r : regular_file_open(AT_FDCWD, path);
}

// Prints the end of the console output from before the machine migrated here, up to `lines` lines.
static int machine_log_print_earlier(const struct runtime_dir *dir, const char *name,
                                     uint64_t lines, const struct machine_log_request *request,
                                     struct error *err)
{
    char path[PATH_MAX];
    auto_close int fd = machine_log_open(dir, name, "console.earlier", request, path);
    if (fd < 0)
        return 0; // most machines have never migrated
    off_t at = lines == UINT64_MAX ? 0 : machine_log_find_tail(fd, &lines);
    return machine_log_print_rest(fd, &at, request, err);
}

int machine_log_read(const struct runtime_dir *dir, const char *name,
                     const struct machine_log_request *request, struct error *err)
{
    char path[PATH_MAX];
    if (!name_is_valid(name) || runtime_dir_is_alive(dir, name) < 0)
        return machine_client_refuse_absent(dir, name, err);
    const bool is_console = !request->vmm && !request->command;
    const char *other = request->vmm ? "log" : RUNTIME_COMMAND_LOG;
    auto_close int fd =
        machine_log_open(dir, name, is_console ? "console.log" : other, request, path);
    if (fd == -ENOENT && request->previous)
        return error_set(err, ENOENT, "no previous logs found for '%s' on this host", name);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot open '%s'", path);
    uint64_t lines = request->tail;
    off_t at = lines == UINT64_MAX ? 0 : machine_log_find_tail(fd, &lines);
    int r = !is_console || !lines ? 0 : machine_log_print_earlier(dir, name, lines, request, err);
    if (!r)
        r = machine_log_print_rest(fd, &at, request, err);
    if (!r && request->follow && !request->previous)
        r = machine_log_follow(dir, name, fd, path, &at, request, err);
    return r;
}
