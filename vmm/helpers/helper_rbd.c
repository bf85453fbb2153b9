// The process beside a machine that serves an image of Ceph to it, and claims the image.
//
// A thread serves the machine's connection. The main thread answers what the machine asks of a disk
// lock helper: this process is the disk's lock helper itself, because Ceph gives the lock to the
// client that writes. Without a lock helper's socket no cluster manages the machine. Then the image
// is locked at the start or, if the machine comes from another host that still has the lock, before
// the first write.
#include <errno.h>
#include <linux/landlock.h>
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/retry.h"
#include "base/sandbox/helper_process.h"
#include "devices/block/rbd_library.h"
#include "devices/block/rbd_server.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/helpers/helper.h"

enum {
    OPEN_MS = 30000,      // for connecting to the cluster and opening the image
    ANSWER_MS = 10000,    // for Ceph to end the requests in flight
    LAST_REQUESTS_S = 60, // the same, after the machine stops
    FIRST_LOCK_S = 30,    // for the source of a migration to exit
    PAUSE_MS = 100,
};

struct rbd_helper {
    struct rbd_image image;
    struct rbd_server server;
    bool lock; // immediately
    atomic_bool is_refused;
    int control, lock_socket; // sockets to the machine; the second may be -1
    uint64_t claimed;         // the machine's last epoch for this image
};

static void helper_rbd_tell(const struct rbd_helper *h, const char *text)
{
    helper_send(h->control, text, strlen(text), -1);
}

static void on_refused(void *opaque)
{
    struct rbd_helper *h = opaque;
    if (!atomic_exchange(&h->is_refused, true)) // not for each request
        helper_rbd_tell(h, "Ceph rejected writes: the image has another owner");
}

// ---- the machine's connection ----

static void *serve_connections(void *opaque)
{
    struct rbd_helper *h = opaque;
    int ends[2];
    while (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) == 0) {
        int r = helper_send(h->control, "c", 1, ends[1]);
        close(ends[1]);
        if (r < 0) { // the machine has stopped
            close(ends[0]);
            break;
        }
        rbd_server_run(&h->server, ends[0]);
        clock_sleep_ns(PAUSE_MS * NSEC_PER_MSEC);
    }
    return NULL;
}

// Locks the image for a machine that has come from another host, where its process may not have
// exited yet.
static void lock_for_write(void *opaque)
{
    struct rbd_helper *h = opaque;
    struct retry retry = retry_begin(FIRST_LOCK_S * 1000ull, PAUSE_MS);
    struct error err = {0};
    int r;
    while ((r = rbd_image_lock(&h->image, &err)) == -EAGAIN && retry_pause(&retry))
        continue;
    if (r < 0)
        helper_rbd_tell(h, err.message);
    else
        rbd_server_continue(&h->server, true);
}

// ---- the lock helper ----

static void helper_rbd_claim(struct rbd_helper *h, const struct lock_helper_request *request)
{
    struct lock_helper_answer answer = {.id = request->id};
    struct error *err = &answer.error;
    int r = rbd_server_suspend(&h->server, ANSWER_MS)
                ? rbd_image_claim(&h->image, &request->uuid, request->epoch,
                                  disk_epoch_most(request->epoch, request->most, h->claimed),
                                  request->create, err)
                : error_set(err, EAGAIN, "Ceph hasn't completed earlier requests yet");
    if (r < 0)
        error_prefix(err, "disk 'rbd:%s/%s'", h->image.address.pool, h->image.address.image);
    if (r < 0 && r != -EAGAIN)
        rbd_image_unlock(&h->image);
    if (r == 0) {
        h->claimed = request->epoch;
        h->is_refused = false;
    }
    rbd_server_continue(&h->server, r == 0);
    send(h->lock_socket, &answer, sizeof(answer), MSG_NOSIGNAL);
}

static void helper_rbd_release(struct rbd_helper *h)
{
    // Otherwise the lock stays, and the next owner takes it, which also keeps away what is in
    // flight.
    if (rbd_server_suspend(&h->server, ANSWER_MS))
        rbd_image_unlock(&h->image);
    rbd_server_continue(&h->server, false);
}

static void serve_lock_socket(struct rbd_helper *h)
{
    struct lock_helper_request request;
    if (!lock_helper_receive(h->lock_socket, &request))
        descriptor_close(&h->lock_socket);
    else if (request.action == LOCK_HELPER_CLAIM)
        helper_rbd_claim(h, &request);
    else
        helper_rbd_release(h);
}

// Takes the lock helper's socket. Returns false when the machine has stopped or has removed the
// disk.
static bool receive_lock_socket(struct rbd_helper *h)
{
    char text[1];
    int fd = -1;
    ssize_t n = descriptor_message_receive(h->control, text, sizeof(text), &fd, 0);
    if (n <= 0)
        return false;
    descriptor_close(&h->lock_socket);
    h->lock_socket = fd;
    rbd_server_lock_on_request(&h->server); // before its first claim the machine writes nothing
    return true;
}

static void serve_machine(struct rbd_helper *h)
{
    for (;;) {
        struct pollfd sockets[2] = {{.fd = h->control, .events = POLLIN},
                                    {.fd = h->lock_socket, .events = POLLIN}};
        if (poll(sockets, 2, -1) < 0)
            continue;
        if (sockets[1].revents)
            serve_lock_socket(h);
        if (sockets[0].revents && !receive_lock_socket(h))
            return;
    }
}

// ---- the process ----

#define READ  (LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_READ_DIR)
#define WRITE (READ | LANDLOCK_ACCESS_FS_WRITE_FILE | LANDLOCK_ACCESS_FS_MAKE_REG)

// Ceph's servers could take this process over. So it can't change files, except Ceph's logs and
// sockets, and can't touch other processes. It can read files, because Ceph's configuration says
// where the keyring is. Threads inherit this, so it comes before librbd.
static int helper_rbd_drop_rights(void *arguments, struct error *err)
{
    static const struct sandbox_readable paths[] = {
        {"/", READ},
        {"/dev/null", LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_WRITE_FILE},
        {"/var/log/ceph", WRITE},
        {"/run/ceph", WRITE | LANDLOCK_ACCESS_FS_MAKE_SOCK | LANDLOCK_ACCESS_FS_REMOVE_FILE},
        {0}};
    // The keyring and the logs may belong to Ceph's own user.
    const struct sandbox_access sandbox = {
        .readable = paths, .keeps_network = true, .capabilities = HELPER_FILE_ACCESS};
    return helper_enter_sandbox(&sandbox, err);
}

static int helper_rbd_prepare(struct rbd_helper *h, struct error *err)
{
    int r = rbd_library_load(err);
    if (r == 0)
        r = rbd_image_open(&h->image, err);
    if (r == 0 && h->lock && !h->image.read_only)
        r = rbd_image_lock(&h->image, err);
    return r;
}

static int helper_rbd_serve(void *arguments, struct error *err)
{
    struct rbd_helper h = *(const struct rbd_helper *)arguments;
    struct timespec limit;
    pthread_t thread;
    h.control = HELPER_SOCKET;
    int r = helper_rbd_prepare(&h, err);
    if (r < 0)
        return r;
    rbd_server_init(&h.server, &h.image);
    h.server.may_write = h.lock;
    h.server.locks_itself = true;
    h.server.lock = lock_for_write;
    h.server.refused = on_refused;
    h.server.opaque = &h;
    if (pthread_create(&thread, NULL, serve_connections, &h) != 0)
        return error_set(err, EAGAIN, "cannot start the disk I/O thread");
    serve_machine(&h);
    // The machine has closed its connection, and the thread exits with the last request. If Ceph
    // doesn't answer in time, the lock stays with this client, and the next owner takes it.
    clock_gettime(CLOCK_MONOTONIC, &limit);
    limit.tv_sec += LAST_REQUESTS_S;
    if (pthread_clockjoin_np(thread, NULL, CLOCK_MONOTONIC, &limit) != 0)
        _exit(0); // the thread still uses `h`
    rbd_image_unlock(&h.image);
    rbd_image_close(&h.image);
    return 0;
}

HELPER_KIND(rbd_helper, .name = "ferry-rbd", .variables = "CEPH_* HOME",
            .calls = CALLS_FILES | CALLS_SOCKETS, .capabilities = HELPER_FILE_ACCESS,
            .prepare = helper_rbd_drop_rights, .run = helper_rbd_serve);

int helper_rbd_start(const char *path, bool read_only, bool lock, int *socket, struct error *err)
{
    struct rbd_helper h = {.image.read_only = read_only, .lock = lock, .lock_socket = -1};
    const struct helper_request request = {.kind = &rbd_helper, .arguments = &h, .size = sizeof(h)};
    int r = rbd_address_parse(path, &h.image.address, err);
    if (r == 0)
        r = helper_start(&request, socket, err);
    if (r < 0)
        return r;
    r = helper_await_connection(*socket, OPEN_MS, err);
    if (r < 0) {
        error_prefix(err, "disk '%s'", path);
        descriptor_close(socket);
    }
    return r;
}

int helper_rbd_open_lock_socket(int socket, struct error *err)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "cannot create a socket for the disk lock helper");
    int r = helper_send(socket, "g", 1, ends[1]);
    close(ends[1]);
    if (r == 0)
        return ends[0];
    close(ends[0]);
    return error_set(err, -r, "the Ceph disk helper exited");
}
