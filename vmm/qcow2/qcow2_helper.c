#include "vmm/qcow2/qcow2_helper.h"

#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/filter/thread_filter.h"
#include "base/process/process_spawn.h"
#include "base/process/run_program.h"
#include "base/sandbox/confined_program.h"
#include "base/sandbox/helper_process.h"
#include "devices/block/block_nbd.h"
#include "vmm/helpers/helper.h"
#include "vmm/qcow2/qcow2_chain.h"

#define QEMU_NBD "/usr/bin/qemu-nbd"
#define QEMU_IMG "/usr/bin/qemu-img"

// The helper and its program have these descriptors under the same numbers.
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
    enum { QCOW2_SERVE, QCOW2_CONVERT, QCOW2_RESIZE } action;
    bool read_only, is_direct;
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

static void qcow2_program_execute(const struct qcow2_program *program, bool is_server)
{
    char preload[48], pid[32];
    snprintf(preload, sizeof(preload), "LD_PRELOAD=/proc/self/fd/%d", FD_LIBRARY);
    snprintf(pid, sizeof(pid), "LISTEN_PID=%d", (int)getpid());
    const char *const environment[] = {preload, pid, "LISTEN_FDS=1", NULL};
    helper_ignore_signals();
    if (is_server) // it ends with its connection, so the guest survives a killed helper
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
    program->errors = memfd_create("errors", MFD_CLOEXEC);
    struct process_spawn spawn = {
        .fds = {null, null, program->errors, listener < 0 ? null : listener},
        .fd_count = FD_LAYERS + task->layers,
        .death_signal = SIGKILL};
    for (unsigned fd = FD_LIBRARY; fd < spawn.fd_count; fd++)
        spawn.fds[fd] = (int)fd;
    program->pid = program->errors < 0 ? -errno : process_fork(&spawn);
    if (program->pid == 0)
        qcow2_program_execute(program, listener >= 0);
    if (program->pid > 0)
        return 0;
    cleanup_close(&program->errors);
    return error_set_errno(err, -program->pid, "starting %s", program->arguments[0]);
}

static int qcow2_program_wait(const struct qcow2_program *program, struct error *err)
{
    char line[4096];
    int status = -1;
    program_wait(program->pid, &status);
    program_read_reason(program->errors, line, sizeof(line));
    close(program->errors);
    const char *name = basename(program->arguments[0]), *after_image = strstr(line, "}': ");
    if (WIFSIGNALED(status))
        return error_set(err, EIO, "%s was ended by signal %d", name, WTERMSIG(status));
    return status ? error_set(err, EIO, "%s has failed: %s", name,
                              after_image ? after_image + 4 : line)
                  : 0;
}

// Connects to a listener whose queue holds one connection, and closes the listener to all others.
static bool qcow2_helper_connect(int listener, int connection)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    struct sockaddr *name = (struct sockaddr *)&address;
    socklen_t length = sizeof(address);
    return bind(listener, name, sizeof(address.sun_family)) == 0 && listen(listener, 0) == 0 &&
           getsockname(listener, name, &length) == 0 && connect(connection, name, length) == 0 &&
           shutdown(listener, SHUT_RD) == 0;
}

// Runs one server until its connection or the machine ends. Returns whether the machine got the
// connection. `err` says why the server has failed, if it has.
static bool qcow2_helper_serve_once(const struct qcow2_task *task, struct error *err)
{
    struct qcow2_program program = {
        .arguments = (const char *const[]){
            QEMU_NBD, "--format=qcow2", task->is_direct ? "--cache=none" : "--cache=writeback",
            task->read_only ? "--read-only" : "--discard=unmap", task->image, NULL}};
    auto_close int connection = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    int listener = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    int r = qcow2_helper_connect(listener, connection)
                ? qcow2_program_start(&program, task, listener, err)
                : error_set_errno(err, errno, "creating a socket for qemu-nbd");
    cleanup_close(&listener);
    if (r)
        return false;
    char greeting;
    bool is_served = helper_wait(HELPER_SOCKET, connection, POLLIN, -1) &&
                     recv(connection, &greeting, 1, MSG_PEEK) == 1 &&
                     helper_provide(HELPER_SOCKET, connection) == 0;
    if (is_served)
        helper_wait(HELPER_SOCKET, connection, POLLRDHUP, -1);
    shutdown(connection, SHUT_RDWR);
    kill(program.pid, SIGTERM);
    kill(program.pid, SIGCONT);
    // Without a time limit: a second server must never write beside the first one.
    if (qcow2_program_wait(&program, err) == 0 && !is_served)
        error_set(err, EIO, "qemu-nbd has ended without serving the disk");
    return is_served;
}

static int qcow2_helper_supervise(const struct qcow2_task *task, struct error *err)
{
    bool was_served = qcow2_helper_serve_once(task, err);
    if (!was_served)
        return -EIO;
    for (;;) {
        if (err->code)
            helper_report(HELPER_SOCKET, err->message);
        err->code = 0;
        if (!helper_wait(HELPER_SOCKET, -1, 0, was_served ? HELPER_PAUSE_MS : RETRY_MS))
            return 0;
        was_served = qcow2_helper_serve_once(task, err);
    }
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
    const char *const resize[] = {QEMU_IMG, "resize", "--shrink", task->image, size, NULL};
    struct qcow2_program program = {.arguments = task->action == QCOW2_CONVERT ? convert : resize};
    int r = qcow2_program_start(&program, task, -1, err);
    return r ? r : qcow2_program_wait(&program, err);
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

// Without `socket`, waits for the end of the task.
static int qcow2_helper_start(const struct disk_config *disk, struct qcow2_task task, int target,
                              int *socket, struct error *err)
{
    auto_chain struct qcow2_chain chain = {0};
    const char *program = socket ? QEMU_NBD : QEMU_IMG;
    if (access(program, X_OK) != 0)
        return error_set(err, ENOENT,
                         "the qcow2 disk '%s' needs %s: install the package qemu-utils", disk->path,
                         program);
    int r = qcow2_chain_open(&chain, disk, true, err);
    if (r)
        return r;
    auto_close int library = memfd_create("descriptors.so", MFD_CLOEXEC);
    if (library < 0 ||
        file_range_write(library, descriptors_library, sizeof(descriptors_library), 0) != 0 ||
        !qcow2_helper_name_image(&chain, &task) ||
        (target >= 0 && ftruncate(target, (off_t)chain.size) != 0))
        return error_set_errno(err, errno, "disk '%s': preparing %s", disk->path, program);
    task.layers = chain.count;
    task.read_only = disk->read_only;
    struct helper_request request = {.kind = &qcow2_helper,
                                     .arguments = &task,
                                     .size = sizeof(task),
                                     .fds = {library, target},
                                     .fd_count = 2};
    for (const struct qcow2_layer *layer = chain.layers; layer < chain.layers + chain.count;
         layer++) {
        if (task.is_direct && fcntl(layer->fd, F_SETFL, O_DIRECT) != 0)
            return error_set_errno(err, errno, "disk image '%s': cache=none needs direct I/O",
                                   layer->path);
        request.fds[request.fd_count++] = layer->fd;
    }
    r = socket ? helper_start(&request, socket, err) : qcow2_helper_await(&request, err);
    return r ? error_prefix(err, "disk '%s'", disk->path) : 0;
}

int qcow2_helper_serve(const struct disk_config *disk, int *socket, struct error *err)
{
    const struct qcow2_task task = {.action = QCOW2_SERVE,
                                    .is_direct = disk->cache == BLOCK_CACHE_NONE};
    int r = qcow2_helper_start(disk, task, -1, socket, err);
    if (r || helper_await_connection(*socket, OPEN_MS, err) == 0)
        return r;
    close(*socket);
    *socket = -1;
    return error_prefix(err, "disk '%s'", disk->path);
}

static int qcow2_helper_read(void *backend, uint64_t offset, void *buffer, size_t length)
{
    return block_nbd_read(backend, buffer, length, offset);
}

int qcow2_helper_probe(const struct disk_config *disk, struct boot_disk *found, struct error *err)
{
    struct disk_config reading = *disk;
    struct block_backend *backend;
    int socket = -1;
    reading.read_only = true;
    int r = qcow2_helper_serve(&reading, &socket, err);
    if (!r)
        r = block_nbd_create(&backend, socket, disk->path,
                             &(struct block_file_config){.read_only = true}, NULL, err);
    if (r) {
        cleanup_close(&socket);
        return r;
    }
    r = boot_disk_probe(found, backend->size, qcow2_helper_read, backend);
    backend->ops->destroy(backend);
    return r ? error_set_errno(err, -r, "reading disk '%s'", disk->path) : 0;
}

int qcow2_helper_convert(const struct disk_config *disk, int target, struct error *err)
{
    struct disk_config reading = *disk;
    reading.read_only = true;
    return qcow2_helper_start(&reading, (struct qcow2_task){.action = QCOW2_CONVERT}, target, NULL,
                              err);
}

int qcow2_helper_resize(const struct disk_config *disk, uint64_t size, struct error *err)
{
    return qcow2_helper_start(disk, (struct qcow2_task){.action = QCOW2_RESIZE, .size = size}, -1,
                              NULL, err);
}
