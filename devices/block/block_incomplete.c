#include "devices/block/block_incomplete.h"

#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "devices/block/block_image.h"

// ---- the files ----

static const char incomplete_magic[8] = {'F', 'E', 'R', 'R', 'Y', 'C', 'H', 'K'};
enum { VERSION = 1, CHUNKS_LIMIT = 1 << 26 };
enum { AT_VERSION = 8, AT_COMPLETE = 12, AT_CHUNKS = 16, AT_LIST = 20, LIST_DIGITS = 64 };

int block_incomplete_read_header(int fd, struct block_incomplete_header *header)
{
    uint8_t bytes[BLOCK_INCOMPLETE_HEADER];
    int r = file_range_read_all(fd, bytes, sizeof(bytes), 0);
    if (r)
        return r;
    *header = (struct block_incomplete_header){.complete = bytes_get_u32(bytes + AT_COMPLETE) == 1,
                                               .chunks = bytes_get_u32(bytes + AT_CHUNKS)};
    memcpy(header->list, bytes + AT_LIST, LIST_DIGITS);
    return memcmp(bytes, incomplete_magic, sizeof(incomplete_magic)) == 0 &&
                   bytes_get_u32(bytes + AT_VERSION) == VERSION && header->chunks &&
                   header->chunks <= CHUNKS_LIMIT
               ? 0
               : -EBADMSG;
}

int block_incomplete_write_header(int fd, const struct block_incomplete_header *header)
{
    uint8_t bytes[BLOCK_INCOMPLETE_HEADER] = {0};
    if (header->chunks > CHUNKS_LIMIT)
        return -EFBIG;
    memcpy(bytes, incomplete_magic, sizeof(incomplete_magic));
    bytes_put_u32(bytes + AT_VERSION, VERSION);
    bytes_put_u32(bytes + AT_COMPLETE, header->complete);
    bytes_put_u32(bytes + AT_CHUNKS, header->chunks);
    memcpy(bytes + AT_LIST, header->list, LIST_DIGITS);
    return file_range_write(fd, bytes, sizeof(bytes), 0);
}

bool block_incomplete_exists(const char *path)
{
    char target[sizeof(BLOCK_INCOMPLETE_LINK) + 1] = "";
    return readlink(path, target, sizeof(target) - 1) > 0 &&
           strcmp(target, BLOCK_INCOMPLETE_LINK) == 0;
}

const char *block_incomplete_path(const char *path, const char *suffix, char out[PATH_MAX])
{
    if (snprintf(out, PATH_MAX, "%s%s", path, suffix) >= PATH_MAX)
        out[0] = 0;
    return out;
}

const char *block_incomplete_find_data(const char *path, char out[PATH_MAX])
{
    return block_incomplete_exists(path) ? block_incomplete_path(path, BLOCK_INCOMPLETE_DATA, out)
                                         : path;
}

static int incomplete_open_files(const char *path, const struct block_file_config *config,
                                 struct block_files *files, struct error *err)
{
    char name[PATH_MAX];
    int chunks = path_open(block_incomplete_path(path, BLOCK_INCOMPLETE_CHUNKS, name),
                           O_RDWR | O_CLOEXEC | O_NOFOLLOW | O_NOCTTY | O_NONBLOCK, 0);
    if (chunks < 0)
        return error_set_errno(err, -chunks, "the chunk map '%s'", name);
    int fd =
        block_image_open(block_incomplete_path(path, BLOCK_INCOMPLETE_DATA, name), config, err);
    if (fd < 0) {
        close(chunks);
        return fd;
    }
    files->fds[BLOCK_IN_IMAGE] = fd;
    files->fds[BLOCK_IN_BASE] = chunks;
    return 0;
}

int block_incomplete_open(const char *path, const struct block_file_config *config,
                          struct block_files *files, struct error *err)
{
    if (block_incomplete_exists(path)) {
        int r = incomplete_open_files(path, config, files, err);
        if (!r || block_incomplete_exists(path))
            return r;
        *err = (struct error){0}; // it was completed just now
    }
    int fd = block_image_open(path, config, err);
    files->fds[BLOCK_IN_IMAGE] = fd < 0 ? -1 : fd;
    return fd < 0 ? fd : 0;
}

// ---- what the disk has ----

// The filler is another process that may come and go, so the machine polls its file.
#define SOON_NS NSEC_PER_MSEC         // first poll interval after a request begins to wait
#define IDLE_NS (100 * NSEC_PER_MSEC) // longest poll interval; also detects completion

// What this process knows of a chunk.
enum { CHUNK_READABLE = 1, CHUNK_WRITABLE = 2, CHUNK_USED = 4 };

struct block_incomplete {
    struct block_backend backend; // first
    struct block_backend *file;
    int chunks_fd, timer_fd;
    struct io_watch *watch;
    uint32_t chunks;
    uint8_t *known, *chunk_flags; // one for each chunk; `chunk_flags` is a buffer
    uint64_t log_end;
    uint64_t interval_ns;
    struct block_request *held, **held_end;
    bool drained; // nothing may begin before the next kick
    bool sync_has_failed;
    atomic_bool complete;
};

static struct block_incomplete *incomplete_from_backend(struct block_backend *backend)
{
    return (struct block_incomplete *)backend; // its first member
}

// After a failed sync, the kernel treats the chunk flags as written, and the next sync would
// succeed without them. So from then on, each chunk flag is written again first.
static bool incomplete_sync_flags(struct block_incomplete *d, uint32_t first, uint32_t end)
{
    for (uint32_t i = first; i < end && d->sync_has_failed; i++)
        if (d->chunk_flags[i] == 1 &&
            file_range_write(d->chunks_fd, "\1", 1, BLOCK_INCOMPLETE_HEADER + (uint64_t)i) != 0)
            return false;
    if (fdatasync(d->chunks_fd) == 0)
        return true;
    d->sync_has_failed = true;
    return false;
}

// Reads the chunk flags from the file, and sets `flags` for the chunks that are present. For
// writing, it makes the chunk flags durable first. After a failure the requests wait for the next
// attempt.
static void incomplete_learn(struct block_incomplete *d, uint32_t first, uint32_t end,
                             uint8_t flags)
{
    if (file_range_read_all(d->chunks_fd, d->chunk_flags + first, end - first,
                            BLOCK_INCOMPLETE_HEADER + (uint64_t)first) != 0 ||
        (flags & CHUNK_WRITABLE && !incomplete_sync_flags(d, first, end)))
        return;
    for (uint32_t i = first; i < end; i++)
        d->known[i] |= d->chunk_flags[i] == 1 ? flags : 0;
}

static bool incomplete_has(const struct block_incomplete *d, uint32_t first, uint32_t end,
                           uint8_t flag)
{
    while (first < end && d->known[first] & flag)
        first++;
    return first >= end;
}

// Asks the filler for the chunks. If that fails, they only come later.
static void incomplete_note_use(struct block_incomplete *d, uint32_t first, uint32_t end)
{
    uint8_t entry[4];
    for (uint32_t i = first; i < end; i++) {
        bytes_put_u32(entry, i);
        if (d->known[i] & CHUNK_USED ||
            file_range_write(d->chunks_fd, entry, sizeof(entry), d->log_end) != 0)
            continue;
        d->known[i] |= CHUNK_USED;
        d->log_end += sizeof(entry);
    }
}

static bool incomplete_allows(struct block_incomplete *d, const struct block_request *request)
{
    if (atomic_load_explicit(&d->complete, memory_order_relaxed) || !request->length ||
        request->offset / BLOCK_INCOMPLETE_CHUNK >= d->chunks)
        return true;
    const uint64_t last = (request->offset + request->length - 1) / BLOCK_INCOMPLETE_CHUNK;
    const uint32_t first = (uint32_t)(request->offset / BLOCK_INCOMPLETE_CHUNK);
    const uint32_t end = last < d->chunks ? (uint32_t)last + 1 : d->chunks;
    incomplete_note_use(d, first, end);
    if (!incomplete_has(d, first, end, CHUNK_READABLE))
        incomplete_learn(d, first, end, CHUNK_READABLE);
    bool readable = incomplete_has(d, first, end, CHUNK_READABLE);
    if (!readable || request->operation == BLOCK_READ)
        return readable;
    if (!incomplete_has(d, first, end, CHUNK_WRITABLE)) // one sync serves for all chunks so far
        incomplete_learn(d, 0, d->chunks, CHUNK_READABLE | CHUNK_WRITABLE);
    return incomplete_has(d, first, end, CHUNK_WRITABLE);
}

// ---- the backend ----

static void incomplete_set_timer(struct block_incomplete *d, uint64_t interval_ns)
{
    d->interval_ns = interval_ns < IDLE_NS ? interval_ns : IDLE_NS;
    timerfd_settime(d->timer_fd, 0, &(struct itimerspec){.it_value.tv_nsec = (long)d->interval_ns},
                    NULL);
}

// Returns false if the request has to wait.
static bool incomplete_pass(struct block_incomplete *d, struct block_request *request)
{
    if (incomplete_allows(d, request)) {
        d->file->trace = d->backend.trace;
        d->file->ops->submit(d->file, request);
        return true;
    }
    request->next = NULL;
    *d->held_end = request;
    d->held_end = &request->next;
    return false;
}

static struct block_request *incomplete_take_held(struct block_incomplete *d)
{
    struct block_request *list = d->held;
    d->held = NULL;
    d->held_end = &d->held;
    return list;
}

// Returns whether a request was resumed.
static bool incomplete_release(struct block_incomplete *d)
{
    bool passed = false;
    for (struct block_request *request = incomplete_take_held(d), *next; request; request = next) {
        next = request->next;
        passed = incomplete_pass(d, request) || passed;
    }
    return passed;
}

static void incomplete_on_timer(void *opaque)
{
    struct block_incomplete *d = opaque;
    struct block_incomplete_header header;
    uint64_t count;
    (void)!read(d->timer_fd, &count, sizeof(count));
    if (block_incomplete_read_header(d->chunks_fd, &header) == 0 && header.complete)
        atomic_store(&d->complete, true);
    bool passed = !d->drained && incomplete_release(d);
    const uint64_t retry_ns = passed ? SOON_NS : d->interval_ns * 9 / 8;
    if (!atomic_load(&d->complete))
        incomplete_set_timer(d, d->held ? retry_ns : IDLE_NS);
    if (passed) {
        d->file->ops->kick(d->file);
        d->backend.settled(d->backend.opaque);
    }
}

static void incomplete_submit(struct block_backend *backend, struct block_request *request)
{
    struct block_incomplete *d = incomplete_from_backend(backend);
    if (!incomplete_pass(d, request) && d->interval_ns > SOON_NS)
        incomplete_set_timer(d, SOON_NS);
}

static void incomplete_kick(struct block_backend *backend)
{
    struct block_incomplete *d = incomplete_from_backend(backend);
    if (d->drained) {
        d->drained = false;
        incomplete_release(d);
    }
    d->file->ops->kick(d->file);
}

static void incomplete_drain(struct block_backend *backend)
{
    struct block_incomplete *d = incomplete_from_backend(backend);
    d->drained = true;
    d->file->ops->drain(d->file);
    backend->holding = d->held || d->file->holding;
    backend->lacking = d->file->lacking;
    backend->unsaved = d->file->unsaved;
}

static void incomplete_cancel(struct block_backend *backend)
{
    struct block_incomplete *d = incomplete_from_backend(backend);
    for (struct block_request *request = incomplete_take_held(d), *next; request; request = next) {
        next = request->next;
        request->result = -ECANCELED;
        backend->completed(backend->opaque, request);
    }
    if (d->file->ops->cancel)
        d->file->ops->cancel(d->file);
    incomplete_drain(backend);
}

static int incomplete_attach(struct block_backend *backend, struct io_thread *thread)
{
    struct block_incomplete *d = incomplete_from_backend(backend);
    d->file->lease = backend->lease;
    d->file->no_space = backend->no_space;
    d->file->no_space_opaque = backend->no_space_opaque;
    d->file->completed = backend->completed;
    d->file->settled = backend->settled;
    d->file->opaque = backend->opaque;
    int r = io_thread_watch(thread, d->timer_fd, incomplete_on_timer, d, &d->watch);
    if (r)
        return r;
    incomplete_set_timer(d, IDLE_NS);
    r = d->file->ops->attach(d->file, thread);
    if (r)
        io_thread_unwatch(d->watch);
    return r;
}

static void incomplete_detach(struct block_backend *backend)
{
    struct block_incomplete *d = incomplete_from_backend(backend);
    io_thread_unwatch(d->watch);
    d->file->ops->detach(d->file);
}

static int incomplete_refresh(struct block_backend *backend)
{
    struct block_incomplete *d = incomplete_from_backend(backend);
    int r = d->file->ops->refresh(d->file);
    backend->size = d->file->size;
    return r;
}

static int incomplete_find(const struct block_backend *backend, enum block_file_role file_role,
                           uint64_t offset, uint64_t *length)
{
    const struct block_backend *file = ((const struct block_incomplete *)backend)->file;
    return file->ops->find(file, file_role, offset, length);
}

static void incomplete_free(struct block_incomplete *d)
{
    if (d->timer_fd >= 0)
        close(d->timer_fd);
    free(d->known);
    free(d);
}

static void incomplete_destroy(struct block_backend *backend)
{
    struct block_incomplete *d = incomplete_from_backend(backend);
    d->file->ops->destroy(d->file);
    close(d->chunks_fd);
    incomplete_free(d);
}

static const struct block_backend_ops incomplete_ops = {
    .attach = incomplete_attach,
    .detach = incomplete_detach,
    .submit = incomplete_submit,
    .kick = incomplete_kick,
    .drain = incomplete_drain,
    .cancel = incomplete_cancel,
    .refresh = incomplete_refresh,
    .find = incomplete_find,
    .destroy = incomplete_destroy,
};

static int incomplete_load(struct block_incomplete *d)
{
    struct block_incomplete_header header;
    struct stat st;
    int r = fstat(d->chunks_fd, &st) ? -errno : block_incomplete_read_header(d->chunks_fd, &header);
    if (r)
        return r;
    const uint64_t log = BLOCK_INCOMPLETE_HEADER + (uint64_t)header.chunks;
    if ((uint64_t)st.st_size < log)
        return -EBADMSG;
    d->chunks = header.chunks;
    d->log_end = (uint64_t)st.st_size - ((uint64_t)st.st_size - log) % 4;
    d->known = calloc(2, d->chunks);
    if (!d->known)
        return -ENOMEM;
    d->chunk_flags = d->known + d->chunks;
    d->timer_fd = timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC | TFD_NONBLOCK);
    return d->timer_fd < 0 ? -errno : 0;
}

int block_incomplete_create(struct block_backend **backend, const struct block_files *files,
                            const char *name, const struct block_file_config *config,
                            struct error *err)
{
    struct block_incomplete *d = malloc(sizeof(*d));
    if (!d)
        return error_set(err, ENOMEM, "disk image '%s': out of memory", name);
    *d = (struct block_incomplete){
        .chunks_fd = files->fds[BLOCK_IN_BASE], .timer_fd = -1, .held_end = &d->held};
    int r = incomplete_load(d);
    r = r ? error_set_errno(err, -r, "reading '%s" BLOCK_INCOMPLETE_CHUNKS "'", name)
          : block_file_create(&d->file, files->fds[BLOCK_IN_IMAGE], name, config, err);
    if (r) {
        incomplete_free(d);
        return r;
    }
    d->backend = *d->file; // its geometry
    d->backend.ops = &incomplete_ops;
    *backend = &d->backend;
    return 0;
}

bool block_is_incomplete(const struct block_backend *backend)
{
    return backend->ops == &incomplete_ops &&
           !atomic_load(&((const struct block_incomplete *)backend)->complete);
}
