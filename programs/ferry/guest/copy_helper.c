#include "programs/ferry/guest/copy_helper.h"

#include <fcntl.h>
#include <poll.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/guest_link/file_tree.h"
#include "base/sandbox/helper_process.h"
#include "base/wait_ready.h"
#include "host/machines/host_path.h"

enum { UNDO_S = 5 }; // for an interrupted helper, which removes its unfinished file

struct copy_job {
    struct host_path place; // the helper has the anchor, or the stream, as its first descriptor
    bool is_out, creates_parents, needs_directory, is_durable;
    bool is_stream; // an open pipe, terminal or the like
    bool is_fifo;   // a named pipe that has no reader yet
    uint64_t size_limit;
};

struct copy_result {
    int code;
    char message[sizeof((struct error){0}.message)];
};

// ---- the helper's process ----

static int copy_helper_prepare(void *arguments, struct error *err)
{
    const struct copy_job *job = arguments;
    helper_leave_directory(NULL);
    return sandbox_limit_to_tree(job->is_stream ? -1 : HELPER_FIRST_FD, job->is_out, err);
}

static int copy_helper_transfer(struct copy_job *job, struct guest_channel *session,
                                struct error *err)
{
    char name[NAME_MAX + 1];
    if (job->is_stream)
        return file_tree_receive_stream(session, HELPER_FIRST_FD, err);
    job->place.anchor = HELPER_FIRST_FD;
    auto_close int dir = host_path_open_parent(&job->place, job->creates_parents, name, err);
    if (dir < 0)
        return dir;
    if (fchdir(dir) != 0)
        return error_set_errno(err, errno, "cannot access '%s'", job->place.rest);
    const struct file_tree_target target = {.path = name,
                                            .is_untrusted = true,
                                            .size_limit = job->size_limit,
                                            .is_resolved = !job->is_fifo,
                                            .needs_directory = job->needs_directory,
                                            .is_durable = job->is_durable};
    return job->is_out ? file_tree_receive(session, &target, err)
                       : file_tree_send(session, name, false, err);
}

static int copy_helper_run(void *arguments, struct error *err)
{
    struct guest_channel session;
    int silence_ms, fd = -1;
    if (wait_ready(HELPER_SOCKET, POLLIN, UINT64_MAX) != 0 ||
        descriptor_message_receive(HELPER_SOCKET, &silence_ms, sizeof(silence_ms), &fd, 0) <= 0)
        return 0; // the command has exited without this copy
    guest_channel_open(&session, fd);
    session.stop_fd = HELPER_SOCKET;
    session.silence_ms = silence_ms;
    struct copy_result result = {.code = -copy_helper_transfer(arguments, &session, err)};
    guest_channel_close(&session);
    memcpy(result.message, err->message, sizeof(result.message));
    helper_send(HELPER_SOCKET, &result, sizeof(result), -1);
    return 0;
}

// A file that root replaces keeps its owner and its permissions.
HELPER_KIND(copy_helper_kind, .name = "ferry-copy", .calls = CALLS_FILES,
            .capabilities = HELPER_FILE_ACCESS | UINT64_C(1) << CAP_CHOWN |
                            UINT64_C(1) << CAP_FOWNER,
            .prepare = copy_helper_prepare, .run = copy_helper_run);

// ---- before the guest gets its command ----

static int copy_helper_start(struct copy_helper *helper, const struct copy_job *job, int fd,
                             struct error *err)
{
    const struct helper_request request = {.kind = &copy_helper_kind,
                                           .arguments = job,
                                           .size = sizeof(*job),
                                           .fds = {fd},
                                           .fd_count = 1};
    helper->is_out = job->is_out;
    return helper_start(&request, &helper->socket, err);
}

int copy_helper_open_source(struct copy_helper *helper, const char *path,
                            const struct machine_config *config, struct error *err)
{
    struct copy_job job = {0};
    struct stat st;
    char name[NAME_MAX + 1];
    int r = host_path_open(&job.place, path, config, err);
    if (r)
        return r;
    auto_close int anchor = job.place.anchor;
    // Otherwise /dev/stdin would be refused as a symbolic link.
    if (!job.place.is_shared && stat(path, &st) == 0 &&
        (S_ISFIFO(st.st_mode) || S_ISSOCK(st.st_mode)))
        return error_set(err, EINVAL,
                         "cannot copy '%s': it's a pipe or socket. Pipe the data into `ferry exec "
                         "-i NAME sh -c 'cat >FILE'` instead",
                         path);
    auto_close int dir = host_path_open_parent(&job.place, false, name, err);
    if (dir < 0)
        return dir;
    if (fstatat(dir, name, &st, AT_SYMLINK_NOFOLLOW) != 0 || faccessat(dir, name, R_OK, 0) != 0)
        return error_set_errno(err, errno, "cannot read '%s'", path);
    helper->is_directory = S_ISDIR(st.st_mode);
    return copy_helper_start(helper, &job, anchor, err);
}

// /dev/stdout may lead to a log file, which must not be replaced. Returns a descriptor, or -1.
static int copy_helper_find_own_output(const struct stat *file)
{
    struct stat st;
    for (int fd = STDOUT_FILENO; fd <= STDERR_FILENO; fd++)
        if (fstat(fd, &st) == 0 && st.st_dev == file->st_dev && st.st_ino == file->st_ino &&
            !S_ISCHR(st.st_mode))
            return fd;
    return -1;
}

// Returns a new descriptor, or -errno with a message. Without a stream, it returns the anchor's.
static int copy_helper_open_stream(struct copy_job *job, const char *path, struct error *err)
{
    struct stat st;
    const bool exists = stat(path, &st) == 0;
    const int own = exists ? copy_helper_find_own_output(&st) : -1;
    int fd = -1;
    if (own >= 0) {
        fd = fcntl(own, F_DUPFD_CLOEXEC, 0);
        job->is_stream = true;
    } else if (exists && !job->place.is_shared && !S_ISREG(st.st_mode) && !S_ISDIR(st.st_mode)) {
        fd = open(path, O_WRONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
        job->is_fifo = fd < 0 && errno == ENXIO && S_ISFIFO(st.st_mode);
        job->is_stream = !job->is_fifo;
    }
    if (!job->is_stream)
        fd = fcntl(job->place.anchor, F_DUPFD_CLOEXEC, 0);
    return fd < 0 ? error_set_errno(err, errno, "cannot write to '%s'", path) : fd;
}

// A result that can't be written should fail before the command, not after it.
static int copy_helper_check_target(const struct copy_job *job, const char *path,
                                    bool makes_directory, struct error *err)
{
    char name[NAME_MAX + 1];
    struct error why = {0};
    struct stat st;
    auto_close int dir = host_path_open_parent(&job->place, makes_directory, name, &why);
    if (dir == -ENOENT && job->creates_parents && !makes_directory)
        return faccessat(job->place.anchor, ".", W_OK, 0)
                   ? error_set_errno(err, errno, "cannot write to '%s'", path)
                   : 0;
    if (dir < 0)
        return error_set(err, why.code, "%s", why.message);
    if (makes_directory && mkdirat(dir, name, 0777) != 0 && errno != EEXIST)
        return error_set_errno(err, errno, "cannot create '%s'", path);
    const bool is_directory =
        fstatat(dir, name, &st, AT_SYMLINK_NOFOLLOW) == 0 && S_ISDIR(st.st_mode);
    if (makes_directory && !is_directory)
        return error_set_errno(err, ENOTDIR, "cannot write to '%s'", path);
    return faccessat(dir, is_directory ? name : ".", W_OK, 0)
               ? error_set_errno(err, errno, "cannot write to '%s'", path)
               : 0;
}

static int copy_helper_open_exact(struct copy_helper *helper, struct copy_job *job,
                                  const char *path, bool makes_directory,
                                  const struct machine_config *config, struct error *err)
{
    int r = host_path_open(&job->place, path, config, err);
    if (r)
        return r;
    auto_close int anchor __attribute__((unused)) = job->place.anchor;
    auto_close int fd = copy_helper_open_stream(job, path, err);
    if (fd < 0)
        return fd;
    if (job->is_stream && isatty(fd))
        return error_set(err, EINVAL,
                         "cannot copy to '%s': a guest's file could send control sequences to the "
                         "terminal. To view the file, run: ferry exec NAME cat FILE",
                         path);
    if (!job->is_stream && !job->is_fifo)
        r = copy_helper_check_target(job, path, makes_directory, err);
    if (r || !makes_directory)
        return r ? r : copy_helper_start(helper, job, fd, err);
    // The directory exists now, so the helper needs no access to its parent.
    return copy_helper_open_exact(helper, job, path, false, config, err);
}

int copy_helper_open_target(struct copy_helper *helper, const char *path, const char *source,
                            const struct machine_config *config, struct error *err)
{
    struct copy_job job = {.is_out = true, .creates_parents = !source, .is_durable = !source};
    job.size_limit = helper->size_limit;
    const bool has_slash = *path && path[strlen(path) - 1] == '/';
    char whole[2 * PATH_MAX], trimmed[PATH_MAX];
    struct stat st;
    if (!*path)
        return error_set(err, ENOENT, "the target path is empty");
    if (!source || stat(path, &st) != 0 || !S_ISDIR(st.st_mode)) {
        job.needs_directory = source && has_slash;
        return copy_helper_open_exact(helper, &job, path, !source && has_slash, config, err);
    }
    snprintf(trimmed, sizeof(trimmed), "%s", source);
    for (size_t end = strlen(trimmed); end && trimmed[end - 1] == '/'; end--)
        trimmed[end - 1] = 0;
    const char *name = basename(trimmed);
    snprintf(whole, sizeof(whole), "%s/%s", path, strcmp(name, "..") == 0 ? "." : name);
    return copy_helper_open_exact(helper, &job, whole, false, config, err);
}

// ---- the copy ----

// The helper measures the guest's silence, and this process obeys signals and the deadline.
static int copy_helper_carry(void *opaque, struct guest_channel *session, struct error *err)
{
    const struct copy_helper *helper = opaque;
    struct guest_channel limits = *session;
    struct copy_result result = {0};
    limits.silence_ms = -1;
    helper_send(helper->socket, &session->silence_ms, sizeof(session->silence_ms), session->fd);
    int r = guest_channel_await(&limits, helper->socket, POLLIN, err);
    if (r) {
        shutdown(helper->socket, SHUT_WR);
        wait_ready(helper->socket, POLLIN, clock_monotonic_ns() + UNDO_S * NSEC_PER_SEC);
        return r;
    }
    const ssize_t n = recv(helper->socket, &result, sizeof(result), 0);
    if (n != sizeof(result)) // the text says why the helper couldn't start
        return error_set(err, EIO, "ferry-copy exited unexpectedly with the output \"%.*s\"",
                         n > 0 ? (int)n : 0, (const char *)&result);
    if (!result.code)
        return 0;
    return error_set(err, result.code > 0 ? result.code : EIO, "%.*s",
                     (int)sizeof(result.message) - 1, result.message);
}

int copy_helper_copy(struct copy_helper *helper, struct guest_client *client,
                     const struct guest_copy *copy, struct error *err)
{
    struct guest_copy carried = *copy;
    carried.carry = copy_helper_carry;
    carried.opaque = helper;
    int r = (helper->is_out ? guest_copy_out : guest_copy_in)(client, &carried, err);
    copy_helper_close(helper);
    return r;
}

void copy_helper_close(struct copy_helper *helper)
{
    if (helper->socket > 0)
        close(helper->socket);
    helper->socket = 0;
}
