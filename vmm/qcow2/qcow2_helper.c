#include "vmm/qcow2/qcow2_helper.h"

#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/filter/thread_filter.h"
#include "base/process/memory_limit.h"
#include "base/process/process_spawn.h"
#include "base/process/run_program.h"
#include "base/sandbox/confined_program.h"
#include "base/sandbox/helper_process.h"
#include "base/text/message.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "vmm/helpers/helper.h"
#include "vmm/qcow2/backing_record.h"

#define QEMU_NBD "/usr/bin/qemu-nbd"
#define QEMU_IMG "/usr/bin/qemu-img"

// The helper and its program have these descriptors under the same numbers. Except in a
// conversion, FD_TARGET is the backing record, which only the helper has.
enum { FD_LIBRARY = HELPER_FIRST_FD, FD_TARGET, FD_LAYERS };
_Static_assert(FD_LAYERS + QCOW2_CHAIN_LIMIT <= HELPER_FIRST_FD + HELPER_FDS_LIMIT, "too many");

enum {
    OPEN_MS = 120000, // QEMU first repairs a file with lazy reference counts that wasn't closed
    RETRY_MS = 5000,  // after a server has failed to start
};

static const uint8_t descriptors_library[] = {
#include "qcow2_descriptors.h"
};

struct qcow2_task {
    enum { QCOW2_SERVE, QCOW2_CONVERT, QCOW2_RESIZE, QCOW2_GROW, QCOW2_REPAIR } action;
    bool read_only, is_direct;
    // A guest survives a killed helper, because its server only exits with its connection.
    bool has_guest;
    bool is_closed;   // the disk's own file isn't locked yet
    bool is_shared;   // a read-only server that doesn't lock the disk's own file
    bool is_incoming; // the guest continues from another process
    bool has_record;
    unsigned layers;
    uint64_t size;
    char image[2048]; // QEMU's name for the whole chain
};

// ---- the helper's process ----

struct qcow2_program {
    const char *const *arguments;
    pid_t pid;
    int errors;
};

static void qcow2_program_execute(const struct qcow2_program *program, bool outlives_helper)
{
    char preload[48], pid[32];
    snprintf(preload, sizeof(preload), "LD_PRELOAD=/proc/self/fd/%d", FD_LIBRARY);
    snprintf(pid, sizeof(pid), "LISTEN_PID=%d", (int)getpid());
    const char *const environment[] = {preload, pid, "LISTEN_FDS=1", NULL};
    helper_ignore_signals();
    if (outlives_helper)
        prctl(PR_SET_PDEATHSIG, 0);
    if (!thread_filter_is_available() || refused_calls_enter(CALLS_READ_FILES | CALLS_EXEC) == 0)
        execve(program->arguments[0], (char *const *)program->arguments,
               (char *const *)environment);
    perror(program->arguments[0]);
    _exit(EXIT_FAILURE);
}

// `listener` is -1 for qemu-img.
static int qcow2_program_start(struct qcow2_program *program, const struct qcow2_task *task,
                               int listener, struct error *err)
{
    const int null = STDIN_FILENO; // the sandbox has no /dev/null
    if (task->has_record)
        backing_record_stamp(FD_TARGET, FD_LAYERS, true);
    program->errors = memfd_create("errors", MFD_CLOEXEC);
    struct process_spawn spawn = {
        .fds = {null, null, program->errors, listener < 0 ? null : listener},
        .fd_count = FD_LAYERS + task->layers,
        .death_signal = SIGKILL,
        .blocks_stop_signals = true,
        .memory_limit = MEMORY_LIMIT_USUAL};
    for (unsigned fd = FD_LIBRARY; fd < spawn.fd_count; fd++)
        spawn.fds[fd] = fd == FD_TARGET && task->has_record ? null : (int)fd;
    program->pid = program->errors < 0 ? -errno : process_fork(&spawn);
    if (program->pid == 0)
        qcow2_program_execute(program, listener >= 0 && task->has_guest);
    if (program->pid > 0)
        return 0;
    cleanup_close(&program->errors);
    return error_set_errno(err, -program->pid, "cannot start %s", program->arguments[0]);
}

static int qcow2_program_wait(const struct qcow2_program *program, const struct qcow2_task *task,
                              struct error *err)
{
    char line[4096];
    int status = -1;
    program_wait(program->pid, &status);
    if (task->has_record)
        backing_record_stamp(FD_TARGET, FD_LAYERS, false);
    program_read_reason(program->errors, line, sizeof(line));
    close(program->errors);
    const char *name = basename(program->arguments[0]), *after_image = strstr(line, "}': ");
    if (WIFSIGNALED(status))
        return error_set(err, EIO, "%s was killed by signal %d", name, WTERMSIG(status));
    return status ? error_set(err, EIO, "%s failed: \"%s\"", name,
                              after_image ? after_image + 4 : line)
                  : 0;
}

// Connects to a listener whose queue holds one connection, and closes the listener to all others.
static bool qcow2_server_connect(int listener, int connection)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    struct sockaddr *name = (struct sockaddr *)&address;
    socklen_t length = sizeof(address);
    return bind(listener, name, sizeof(address.sun_family)) == 0 && listen(listener, 0) == 0 &&
           getsockname(listener, name, &length) == 0 && connect(connection, name, length) == 0 &&
           shutdown(listener, SHUT_RD) == 0;
}

static int qcow2_helper_run_tool(const struct qcow2_task *task, struct error *err)
{
    char target[80], size[24];
    snprintf(target, sizeof(target), "driver=raw,file.locking=off,file.filename=/ferry/fd/%d",
             FD_TARGET);
    snprintf(size, sizeof(size), "%" PRIu64, task->size);
    const char *const convert[] = {
        QEMU_IMG,    "convert", "-n", "--target-is-zero", "--target-image-opts",
        task->image, target,    NULL};
    const char *const resize[] = {
        QEMU_IMG,    "resize", task->action == QCOW2_RESIZE ? "--shrink" : "-q",
        task->image, size,     NULL};
    const char *const repair[] = {QEMU_IMG, "check", "-r", "all", task->image, NULL};
    struct qcow2_program program = {.arguments = task->action == QCOW2_CONVERT ? convert : resize};
    if (task->action == QCOW2_REPAIR)
        program.arguments = repair;
    int r = qcow2_program_start(&program, task, -1, err);
    return r ? r : qcow2_program_wait(&program, task, err);
}

struct qcow2_server {
    const struct qcow2_task *task;
    const char *arguments[6];
    struct qcow2_program process;
    int connection; // -1: no server runs
    bool is_closed;
};

static int qcow2_server_stop(struct qcow2_server *server, struct error *err)
{
    if (server->connection < 0)
        return 0;
    shutdown(server->connection, SHUT_RDWR); // qemu-nbd then writes its caches, and exits
    descriptor_close(&server->connection);
    kill(server->process.pid, SIGCONT);
    // Without a time limit: a second server must never write beside the first one.
    return qcow2_program_wait(&server->process, server->task, err);
}

// Starts a server, and gives its connection to the machine.
static int qcow2_server_start(struct qcow2_server *server, struct error *err)
{
    int connection = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    int listener = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    char greeting;
    server->process.arguments = server->arguments;
    int r = qcow2_server_connect(listener, connection)
                ? qcow2_program_start(&server->process, server->task, listener, err)
                : error_set_errno(err, errno, "cannot create a socket for qemu-nbd");
    cleanup_close(&listener);
    if (r) {
        cleanup_close(&connection);
        return r;
    }
    server->connection = connection;
    if (helper_wait(HELPER_SOCKET, connection, POLLIN, -1) &&
        recv(connection, &greeting, 1, MSG_PEEK) == 1 &&
        helper_provide(HELPER_SOCKET, connection) == 0)
        return 0;
    r = qcow2_server_stop(server, err);
    return r ? r : error_set(err, EIO, "qemu-nbd exited without serving the disk");
}

static int qcow2_server_open(struct qcow2_server *server, struct error *err)
{
    if (!server->is_closed)
        return 0;
    if (qcow2_chain_lock_for_writing(FD_LAYERS, "", err) != 0)
        return err->code == EAGAIN ? error_set(err, EAGAIN, "the file is locked by another process")
                                   : -err->code;
    int r = qcow2_server_start(server, err);
    if (r)
        block_image_unlock(FD_LAYERS);
    server->is_closed = r != 0;
    return r;
}

static int qcow2_server_close(struct qcow2_server *server, struct error *err)
{
    int r = qcow2_server_stop(server, err);
    block_image_unlock(FD_LAYERS);
    server->is_closed = true;
    return r;
}

// The file stays locked meanwhile.
static int qcow2_server_grow(struct qcow2_server *server, uint64_t size, struct error *err)
{
    struct qcow2_task task = *server->task;
    struct error ignored = {0}; // the machine repeats the writes that this server may have lost
    if (server->is_closed)
        return error_set(err, EBUSY, "the file is closed");
    task.action = QCOW2_GROW;
    task.size = size;
    qcow2_server_stop(server, &ignored);
    int r = qcow2_helper_run_tool(&task, err);
    const int started = qcow2_server_start(server, r ? &ignored : err);
    return r ? r : started;
}

static int qcow2_server_mark(const struct qcow2_task *task, uint64_t probe, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < task->layers && !r; i++) {
        const int fd = FD_LAYERS + (int)i;
        block_image_unmark(fd);
        r = probe ? block_image_set_probe(fd, i > 0 || task->read_only, probe) : 0;
    }
    return r ? error_set_errno(err, -r, "cannot set a probe lock") : 0;
}

// The machine may be hostile. It can't shrink the disk, or write without the lock.
static int qcow2_server_perform(struct qcow2_server *server,
                                const struct block_nbd_request *request, struct error *err)
{
    if (request->command == BLOCK_NBD_MARK || request->command == BLOCK_NBD_UNMARK)
        return qcow2_server_mark(server->task,
                                 request->command == BLOCK_NBD_MARK ? request->value : 0, err);
    if (server->task->read_only)
        return error_set(err, EROFS, "the disk is read-only");
    switch (request->command) {
    case BLOCK_NBD_OPEN:
        return qcow2_server_open(server, err);
    case BLOCK_NBD_CLOSE:
        return qcow2_server_close(server, err);
    case BLOCK_NBD_GROW:
        return qcow2_server_grow(server, request->value, err);
    default:
        return error_set(err, EINVAL, "unknown command");
    }
}

static void qcow2_server_answer(const struct qcow2_server *server, uint32_t serial,
                                const struct error *outcome)
{
    struct block_nbd_answer answer = {.is_answer = true,
                                      .code = (uint16_t)outcome->code,
                                      .serial = serial,
                                      .size = server->task->size};
    message_format(answer.message, sizeof(answer.message), "%s", outcome->message);
    // If this fails, the request times out. Exiting instead would take the guest's disk away.
    helper_send(HELPER_SOCKET, &answer, sizeof(answer), -1);
}

// Waits for one event, and handles it. Returns false if the machine has stopped. *pause_ms is the
// time until a server that has exited gets a successor.
static bool qcow2_server_step(struct qcow2_server *server, int *pause_ms)
{
    struct pollfd fds[] = {{.fd = HELPER_SOCKET, .events = POLLIN},
                           {.fd = server->connection, .events = POLLRDHUP}};
    struct block_nbd_request request;
    struct error why = {0};
    if (poll(fds, 2, server->connection < 0 && !server->is_closed ? *pause_ms : -1) < 0)
        return errno == EINTR;
    if (fds[0].revents) {
        if (recv(HELPER_SOCKET, &request, sizeof(request), 0) != sizeof(request))
            return false;
        why.code = -qcow2_server_perform(server, &request, &why);
        qcow2_server_answer(server, request.serial, &why);
        return true;
    }
    *pause_ms = fds[1].revents ? HELPER_PAUSE_MS : RETRY_MS;
    if ((fds[1].revents ? qcow2_server_stop(server, &why) : qcow2_server_start(server, &why)) != 0)
        helper_report(HELPER_SOCKET, why.message);
    return true;
}

static int qcow2_helper_supervise(const struct qcow2_task *task, struct error *err)
{
    struct qcow2_server server = {
        .task = task,
        .arguments = {QEMU_NBD, "--format=qcow2",
                      task->is_direct ? "--cache=none" : "--cache=writeback",
                      task->read_only ? "--read-only" : "--discard=unmap", task->image},
        .connection = -1,
        .is_closed = task->is_closed};
    struct error ignored = {0};
    int pause_ms = HELPER_PAUSE_MS;
    if (task->is_closed)
        qcow2_server_answer(&server, 0, &ignored);
    else if (qcow2_server_start(&server, err) != 0)
        return -EIO;
    while (qcow2_server_step(&server, &pause_ms))
        continue;
    qcow2_server_stop(&server, &ignored);
    return 0;
}

static int qcow2_helper_run(void *arguments, struct error *err)
{
    const struct qcow2_task *task = arguments;
    int r = task->action == QCOW2_SERVE ? qcow2_helper_supervise(task, err)
                                        : qcow2_helper_run_tool(task, err);
    closefrom(FD_LAYERS); // the end of the socket tells the machine that the locks are free
    return r;
}

static int qcow2_helper_prepare(void *arguments, struct error *err)
{
    return helper_enter_sandbox(
        &(struct sandbox_access){.machine_dir = -1, .readable = confined_program_readable}, err);
}

HELPER_KIND(qcow2_helper, .name = "ferry-qcow2", .calls = CALLS_PROGRAMS,
            .prepare = qcow2_helper_prepare, .run = qcow2_helper_run);

// ---- the caller's process ----

// Names each layer with its format, so that QEMU follows no header and probes nothing. The
// descriptors have their locks already.
static bool qcow2_helper_name_image(const struct qcow2_chain *chain, struct qcow2_task *task)
{
    json_auto_t *image = json_null();
    for (unsigned i = chain->count; image && i-- > 0;) {
        const struct qcow2_layer *layer = &chain->layers[i];
        image =
            json_pack("{s:s, s:{s:s, s:o, s:s}, s:o*}", "driver", layer->is_raw ? "raw" : "qcow2",
                      "file", "driver", layer->is_device ? "host_device" : "file", "filename",
                      json_sprintf("/ferry/fd/%u", FD_LAYERS + i), "locking", "off", "backing",
                      layer->is_raw ? NULL : image);
    }
    auto_free char *text = json_dumps(image, JSON_COMPACT);
    return text && snprintf(task->image, sizeof(task->image), "json:%s", text) > 0;
}

static int qcow2_helper_await(const struct helper_request *request, struct error *err)
{
    struct helper_child child;
    int r = helper_child_start(request, &child, err);
    if (!r)
        r = helper_child_wait(&child, err);
    helper_child_close(&child);
    return r;
}

// Opens the file of a layer again, only for reading. Returns a descriptor, or -errno with a
// message.
static int qcow2_helper_reopen(const struct disk_config *disk, int layer, struct error *err)
{
    const struct block_file_config config = {.read_only = true};
    struct stat first, second;
    const int fd = block_image_open(disk->path, &config, err);
    if (fd < 0 || (fstat(layer, &first) == 0 && fstat(fd, &second) == 0 &&
                   first.st_dev == second.st_dev && first.st_ino == second.st_ino))
        return fd;
    close(fd);
    return error_set(err, ESTALE, "disk image '%s' was replaced while being opened", disk->path);
}

// Without `files`, waits for the end of the task. The caller closes `files` even after a failure.
static int qcow2_helper_start(const struct disk_config *disk, struct qcow2_task task, int target,
                              struct block_files *files, struct error *err)
{
    auto_chain struct qcow2_chain chain = {0};
    const char *program = files ? QEMU_NBD : QEMU_IMG;
    if (access(program, X_OK) != 0)
        return error_set(err, ENOENT, "qcow2 disk '%s' requires %s. Install the qemu-utils package",
                         disk->path, program);
    const bool locks_all = !task.is_closed && !task.is_shared;
    int r = qcow2_chain_open(&chain, disk, locks_all, err);
    for (unsigned i = 1; !locks_all && i < chain.count && !r; i++)
        r = qcow2_chain_lock_for_reading(chain.layers[i].fd, chain.layers[i].path, err);
    auto_close int record = -1;
    const enum backing_use use = task.is_shared     ? BACKING_COMPARE
                                 : task.is_incoming ? BACKING_INHERIT
                                 : task.has_guest   ? BACKING_CREATE
                                                    : BACKING_UPDATE;
    if (!r)
        r = backing_record_check(&chain, use, &record, err);
    if (r)
        return r;
    task.has_record = record >= 0 && !disk->read_only;
    if (files) {
        files->fds[BLOCK_IN_IMAGE] = qcow2_helper_reopen(disk, chain.layers[0].fd, err);
        if (files->fds[BLOCK_IN_IMAGE] < 0)
            return files->fds[BLOCK_IN_IMAGE];
        task.size = chain.size;
    }
    auto_close int library = memfd_create("descriptors.so", MFD_CLOEXEC);
    if (library < 0 ||
        file_range_write(library, descriptors_library, sizeof(descriptors_library), 0) != 0 ||
        !qcow2_helper_name_image(&chain, &task) ||
        (target >= 0 && ftruncate(target, (off_t)chain.size) != 0))
        return error_set_errno(err, errno, "disk '%s': cannot set up %s", disk->path, program);
    task.layers = chain.count;
    task.read_only = disk->read_only;
    struct helper_request request = {.kind = &qcow2_helper,
                                     .arguments = &task,
                                     .size = sizeof(task),
                                     .fds = {library, task.has_record ? record : target},
                                     .fd_count = 2};
    for (const struct qcow2_layer *layer = chain.layers; layer < chain.layers + chain.count;
         layer++) {
        if (task.is_direct && fcntl(layer->fd, F_SETFL, O_DIRECT) != 0)
            return error_set_errno(err, errno, "disk image '%s': cache=none requires direct I/O",
                                   layer->path);
        request.fds[request.fd_count++] = layer->fd;
    }
    r = files ? helper_start(&request, &files->fds[BLOCK_IN_BASE], err)
              : qcow2_helper_await(&request, err);
    return r ? error_prefix(err, "cannot open disk '%s'", disk->path) : 0;
}

static int qcow2_helper_start_server(const struct disk_config *disk, struct qcow2_task task,
                                     struct block_files *files, struct error *err)
{
    task.action = QCOW2_SERVE;
    task.is_direct = disk->cache == BLOCK_CACHE_NONE;
    *files = (struct block_files){{-1, -1, -1}};
    int r = qcow2_helper_start(disk, task, -1, files, err);
    if (!r && helper_await_connection(files->fds[BLOCK_IN_BASE], OPEN_MS, err) != 0)
        r = error_prefix(err, "cannot open disk '%s'", disk->path);
    if (r)
        block_files_close(files);
    return r;
}

int qcow2_helper_serve(const struct disk_config *disk, bool lock, struct block_files *files,
                       struct error *err)
{
    const struct qcow2_task task = {
        .has_guest = true, .is_incoming = !lock, .is_closed = !lock && !disk->read_only};
    return qcow2_helper_start_server(disk, task, files, err);
}

static int qcow2_helper_open_backend(const struct disk_config *disk, struct qcow2_task task,
                                     struct block_backend **backend, struct error *err)
{
    const struct block_file_config config = {.read_only = disk->read_only,
                                             .sector_size = disk->sector_size};
    struct block_files files;
    int r = qcow2_helper_start_server(disk, task, &files, err);
    if (!r)
        r = block_nbd_create(backend, files.fds[BLOCK_IN_BASE], disk->path, &config, NULL, err);
    if (!r)
        files.fds[BLOCK_IN_BASE] = -1;
    block_files_close(&files);
    return r;
}

int qcow2_helper_connect(const struct disk_config *disk, struct block_backend **backend,
                         struct error *err)
{
    return qcow2_helper_open_backend(disk, (struct qcow2_task){0}, backend, err);
}

// A read-only server accepts a file that QEMU has marked as corrupt, and a writing one doesn't.
static int qcow2_helper_refuse_corrupt(const struct disk_config *disk, struct error *err)
{
    struct qcow2_header header;
    char backing[PATH_MAX];
    int r = qcow2_chain_peek(disk->path, &header, backing, err);
    if (r || disk->read_only || !header.is_corrupt)
        return r;
    return error_set(err, EINVAL,
                     "disk image '%s' is marked as corrupt. Stop the machine and repair the image "
                     "with `qemu-img check -r all`",
                     disk->path);
}

int qcow2_helper_try(const struct disk_config *disk, struct block_files *files, struct error *err)
{
    struct disk_config reading = *disk;
    struct block_backend *backend;
    reading.read_only = true;
    int r =
        qcow2_helper_open_backend(&reading, (struct qcow2_task){.is_shared = true}, &backend, err);
    if (r)
        return r;
    backend->ops->destroy(backend);
    r = qcow2_helper_refuse_corrupt(disk, err);
    if (r)
        return r;
    // The machine would refuse a read-only server for a writable disk, but waits for a closed one.
    const struct qcow2_task task = {.is_shared = true, .is_closed = !disk->read_only};
    return qcow2_helper_start_server(&reading, task, files, err);
}

static int qcow2_helper_read(void *backend, uint64_t offset, void *buffer, size_t length)
{
    return block_nbd_read(backend, buffer, length, offset);
}

int qcow2_helper_probe(const struct disk_config *disk, struct boot_disk *found, struct error *err)
{
    struct disk_config reading = *disk;
    struct block_backend *backend;
    reading.read_only = true;
    int r =
        qcow2_helper_open_backend(&reading, (struct qcow2_task){.is_shared = true}, &backend, err);
    if (r)
        return r;
    r = boot_disk_probe(found, backend->size, qcow2_helper_read, backend);
    backend->ops->destroy(backend);
    return r ? error_set_errno(err, -r, "cannot read disk '%s'", disk->path) : 0;
}

int qcow2_helper_convert(const struct disk_config *disk, int target, struct error *err)
{
    struct disk_config reading = *disk;
    reading.read_only = true;
    return qcow2_helper_start(&reading, (struct qcow2_task){.action = QCOW2_CONVERT}, target, NULL,
                              err);
}

int qcow2_helper_resize(const struct disk_config *disk, uint64_t size, bool may_shrink,
                        struct error *err)
{
    const struct qcow2_task task = {.action = may_shrink ? QCOW2_RESIZE : QCOW2_GROW, .size = size};
    return qcow2_helper_start(disk, task, -1, NULL, err);
}

int qcow2_helper_repair(const struct disk_config *disk, struct error *err)
{
    return qcow2_helper_start(disk, (struct qcow2_task){.action = QCOW2_REPAIR}, -1, NULL, err);
}
