#include "programs/ferry/host/disk_server.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/inotify.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/filter/thread_filter.h"
#include "base/process/process_spawn.h"
#include "base/retry.h"
#include "base/sandbox/refused_calls.h"
#include "devices/block/block_image.h"
#include "devices/block/disk_right.h"
#include "host/pools/pools.h"
#include "host/pools/volumes.h"
#include "vmm/disks/disk_epoch.h"

enum { REQUEST_LIMIT_S = 10, LOCK_LIMIT_S = 60, LOCK_CHECK_MS = 20 };

struct client {
    struct tls_stream *stream;
    struct disk_right_request request;
    int image, owner; // open files; `owner` is locked while the owner is checked and changed
    int changes;      // inotify: another connection has changed the owner
    bool writes;
    bool is_lost; // an answer couldn't be sent
};

static uint64_t in_seconds(unsigned seconds)
{
    return clock_monotonic_ns() + seconds * NSEC_PER_SEC;
}

static bool disk_server_answer(struct client *c, const struct error *result)
{
    uint8_t answer[DISK_RIGHT_ANSWER];
    disk_right_encode_answer(result, answer);
    c->is_lost = c->is_lost || tls_stream_write(c->stream, answer, sizeof(answer),
                                                in_seconds(REQUEST_LIMIT_S)) != 0;
    return !c->is_lost;
}

// ---- owners ----

static const uint8_t no_owner[DISK_RIGHT_KEY]; // after a release

static int disk_server_open_disk(struct client *c, struct error *err)
{
    const struct block_file_config writable = {0};
    char path[DISK_RIGHT_NAME + 8];
    c->image = block_image_open(c->request.name, &writable, err);
    if (c->image < 0)
        return c->image;
    snprintf(path, sizeof(path), "%s.owner", c->request.name);
    c->owner = open(path, O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600);
    if (c->owner < 0 || flock(c->owner, LOCK_EX) < 0)
        return error_set_errno(err, errno, "'%s'", path);
    return 0;
}

static bool is_owner(const struct client *c)
{
    uint8_t key[DISK_RIGHT_KEY];
    return pread(c->owner, key, sizeof(key), 0) == (ssize_t)sizeof(key) &&
           memcmp(key, c->request.key, sizeof(key)) == 0 && memcmp(key, no_owner, sizeof(key)) != 0;
}

// Ends all connections to the disk.
static int set_owner(const struct client *c, const uint8_t key[DISK_RIGHT_KEY], struct error *err)
{
    return pwrite(c->owner, key, DISK_RIGHT_KEY, 0) == DISK_RIGHT_KEY && fsync(c->owner) == 0
               ? 0
               : error_set_errno(err, errno, "the owner of disk '%s'", c->request.name);
}

// The epoch is checked first, so that a machine that was replaced can't disturb its successor.
static int disk_server_claim(struct client *c, struct error *err)
{
    const struct disk_right_request *q = &c->request;
    int fd = disk_epoch_open(c->image, q->name, q->create, err);
    if (fd < 0)
        return fd;
    int r = disk_epoch_claim(fd, q->name, &q->uuid, q->epoch, q->most, q->create, err);
    close(fd);
    return r < 0 || is_owner(c) ? r : set_owner(c, q->key, err);
}

static int disk_server_release(struct client *c, struct error *err)
{
    return is_owner(c) ? set_owner(c, no_owner, err) : 0;
}

// ---- connections ----

// Waits until the last writer's nbdkit has ended.
static int lock_image(struct client *c, struct error *err)
{
    uint64_t end = in_seconds(LOCK_LIMIT_S);
    struct pollfd changed = {.fd = c->changes, .events = POLLIN};
    int r;
    while ((r = block_image_lock(c->image, c->request.name, false, err)) == -EAGAIN) {
        if (poll(&changed, 1, LOCK_CHECK_MS) > 0 || clock_monotonic_ns() >= end)
            return r;
        *err = (struct error){0};
    }
    return r;
}

static int connect_disk(struct client *c, struct error *err)
{
    char path[DISK_RIGHT_NAME + 8];
    snprintf(path, sizeof(path), "%s.owner", c->request.name);
    c->writes = is_owner(c);
    // The owner has reconnected: its previous connection may still have requests under way.
    int r = c->writes ? set_owner(c, c->request.key, err) : 0;
    if (r < 0)
        return r;
    c->changes = inotify_init1(IN_CLOEXEC | IN_NONBLOCK);
    if (c->changes < 0 || inotify_add_watch(c->changes, path, IN_MODIFY) < 0)
        return error_set_errno(err, errno, "watching '%s'", path);
    flock(c->owner, LOCK_UN);
    return c->writes ? lock_image(c, err) : 0;
}

static pid_t spawn_nbdkit(const struct client *c, int socket)
{
    char file[DISK_RIGHT_NAME + 8];
    snprintf(file, sizeof(file), "file=%s", c->request.name);
    const char *const writing[] = {"nbdkit", "--single", "file", file, NULL};
    const char *const reading[] = {"nbdkit", "--single", "--readonly", "file", file, NULL};
    // nbdkit has the image's lock, too.
    return process_spawn(&(struct process_spawn){.program = "nbdkit",
                                                 .arguments = c->writes ? writing : reading,
                                                 .fds = {socket, socket, STDERR_FILENO, c->image},
                                                 .fd_count = 4,
                                                 .death_signal = SIGKILL});
}

static void serve_nbd(struct client *c)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return;
    pid_t child = spawn_nbdkit(c, ends[1]);
    close(ends[1]);
    if (child < 0)
        return;
    tls_stream_pump(c->stream, ends[0], c->changes);
    kill(child, SIGKILL);
    waitpid(child, NULL, 0);
}

// ---- the directory as a storage pool ----

// The machine has ended, but its last connection may still be closing.
static int may_remove(const struct pool_removal *removal, const char *path, struct error *err)
{
    struct retry retry = retry_begin(REQUEST_LIMIT_S * 1000ull, LOCK_CHECK_MS);
    int r;
    while ((r = volumes_may_remove(path, &removal->machine, err)) == -EAGAIN && retry_pause(&retry))
        continue;
    return r;
}

static void disk_server_send_volume(void *client, const struct pool_volume *volume)
{
    char machine[UUID_TEXT_SIZE];
    struct error line = {0};
    snprintf(line.message, sizeof(line.message), "%s %llu %s",
             uuid_format(&volume->machine, machine), (unsigned long long)volume->size,
             volume->name);
    disk_server_answer(client, &line);
}

static int disk_server_manage(struct client *c, struct error *err)
{
    const struct disk_right_request *q = &c->request;
    const struct pool_visitor sender = {.visit = disk_server_send_volume, .opaque = c};
    const struct pool pool = {.path = "."};
    const struct pool_removal removal = {.machine = q->uuid, .keys = q->name, .check = may_remove};
    struct pool_space space;
    if (q->action == DISK_RIGHT_CREATE)
        return pool_type_dir.create(&pool, q->name, q->most,
                                    pool_volume_is_generated(q->name) ? &q->uuid : NULL, err);
    if (q->action == DISK_RIGHT_REMOVE)
        return pool_type_dir.remove(&pool, &removal, err);
    if (q->action == DISK_RIGHT_LIST)
        return pool_type_dir.list(&pool, &sender, err);
    int r = pool_type_dir.space(&pool, &space, err);
    if (r == 0)
        snprintf(err->message, sizeof(err->message), "%llu %llu", (unsigned long long)space.size,
                 (unsigned long long)space.free);
    return r;
}

// ---- requests ----

static bool receive_request(struct client *c)
{
    uint8_t bytes[DISK_RIGHT_REQUEST];
    return tls_stream_read_all(c->stream, bytes, sizeof(bytes), in_seconds(REQUEST_LIMIT_S)) == 0 &&
           disk_right_decode(bytes, &c->request);
}

static int carry_out(struct client *c, struct error *err)
{
    if (c->request.action >= DISK_RIGHT_CREATE)
        return disk_server_manage(c, err);
    int r = disk_server_open_disk(c, err);
    if (r < 0)
        return r;
    if (c->request.action == DISK_RIGHT_CLAIM)
        return disk_server_claim(c, err);
    if (c->request.action == DISK_RIGHT_RELEASE)
        return disk_server_release(c, err);
    return connect_disk(c, err);
}

void disk_server_connection(int fd, const struct tls_credentials *credentials)
{
    struct client c = {.image = -1, .owner = -1, .changes = -1};
    struct error err = {0};
    if (thread_filter_is_available() && refused_calls_enter(CALLS_PROGRAMS) != 0)
        return;
    if (tls_stream_accept(&c.stream, fd, credentials, DISK_RIGHT_PROTOCOL,
                          in_seconds(REQUEST_LIMIT_S)) < 0)
        return;
    if (!receive_request(&c))
        error_set(&err, EINVAL, "invalid disk request");
    else
        carry_out(&c, &err);
    if (disk_server_answer(&c, &err) && !err.code && c.request.action == DISK_RIGHT_CONNECT)
        serve_nbd(&c);
}
