#include "devices/block/block_file.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/falloc.h>
#include <linux/fs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/log.h"

enum { SECTOR = 512, PAGE = 4096, ZEROES_CHUNK = 64 * 1024, BOUNCE_SIZE = 256 * 1024 };

static struct block_file *block_file_from_backend(struct block_backend *backend)
{
    return (struct block_file *)backend; // its first member
}

bool block_file_may_submit(struct block_file *f)
{
    return !f->backend.lease || lease_holds(f->backend.lease);
}

static void note_write(struct block_file *f, const struct block_request *request)
{
    if (f->backend.trace && request->operation != BLOCK_READ && request->operation != BLOCK_FLUSH)
        execution_trace_begin(f->backend.trace, clock_boottime_ns());
}

void block_file_release(struct block_file *f)
{
    while (f->held && block_file_may_submit(f)) {
        struct block_request *request = f->held;
        f->held = request->next;
        note_write(f, request);
        int rc = block_file_run(f, request);
        if (rc <= 0)
            block_file_complete(f, request, rc);
    }
}

void block_file_complete(struct block_file *f, struct block_request *request, int result)
{
    if (f->backend.trace && request->operation != BLOCK_READ && request->operation != BLOCK_FLUSH)
        execution_trace_end(f->backend.trace, clock_boottime_ns());
    request->result = result;
    f->backend.completed(f->backend.opaque, request);
}

// Advances the iovecs and the progress by `bytes` transferred bytes.
static void advance(struct block_request *request, size_t bytes)
{
    request->progress += bytes;
    while (bytes > 0) {
        struct iovec *first = request->iov;
        if (bytes < first->iov_len) {
            first->iov_base = (uint8_t *)first->iov_base + bytes;
            first->iov_len -= bytes;
            return;
        }
        bytes -= first->iov_len;
        request->iov++;
        request->iov_count--;
    }
}

int block_file_advance(struct block_request *request, ssize_t bytes)
{
    // A base may end within a sector. Zeros complete that sector.
    const uint64_t left = request->length - request->progress;
    if (bytes == 0 && request->file_role == BLOCK_IN_BASE && left < SECTOR) {
        for (unsigned i = 0; i < request->iov_count; i++)
            memset(request->iov[i].iov_base, 0, request->iov[i].iov_len);
        bytes = (ssize_t)left;
    }
    // The image ends early: another process has truncated it.
    if (bytes == 0)
        return -EIO;
    advance(request, (size_t)bytes);
    return 0;
}

static int block_file_transfer(struct block_file *f, struct block_request *request)
{
    int fd = f->fds[request->file_role];
    while (request->progress < request->length) {
        if (!block_file_may_submit(f))
            return BLOCK_FILE_HELD;
        off_t at = (off_t)(request->offset + request->progress);
        ssize_t n = request->operation == BLOCK_READ
                        ? preadv(fd, request->iov, (int)request->iov_count, at)
                        : pwritev(fd, request->iov, (int)request->iov_count, at);
        if (n < 0 && errno == EINTR)
            continue;
        int rc = n < 0 ? -errno : block_file_advance(request, n);
        if (rc < 0)
            return rc;
    }
    return 0;
}

// Copies `bytes` between the buffer and `offset` of the request's iovecs.
static void copy_bounced(const struct block_request *request, uint64_t offset, uint8_t *buffer,
                         size_t bytes)
{
    for (unsigned i = 0; i < request->iov_count && bytes > 0; i++) {
        size_t here = request->iov[i].iov_len;
        if (offset >= here) {
            offset -= here;
            continue;
        }
        size_t piece = here - offset < bytes ? here - offset : bytes;
        uint8_t *guest = (uint8_t *)request->iov[i].iov_base + offset;
        if (request->operation == BLOCK_WRITE)
            memcpy(buffer, guest, piece);
        else
            memcpy(guest, buffer, piece);
        buffer += piece;
        bytes -= piece;
        offset = 0;
    }
}

// Only the image itself is opened for direct I/O.
static bool is_aligned(const struct block_file *f, const struct block_request *request)
{
    return request->file_role != BLOCK_IN_IMAGE ||
           ((request->offset | request->length) & (f->direct_alignment - 1)) == 0;
}

// Reads whole blocks and copies the requested part. The image may end within the last block.
static int read_unaligned(struct block_file *f, struct block_request *request)
{
    enum { WINDOW = BOUNCE_SIZE };
    uint8_t *buffer;
    int rc = 0;
    if (posix_memalign((void **)&buffer, PAGE, WINDOW))
        return -ENOMEM;
    while (rc == 0 && request->progress < request->length) {
        if (!block_file_may_submit(f)) {
            rc = BLOCK_FILE_HELD;
            break;
        }
        uint64_t at = request->offset + request->progress,
                 left = request->length - request->progress;
        size_t before = at & (f->direct_alignment - 1);
        size_t bytes = left < WINDOW - before ? (size_t)left : WINDOW - before;
        size_t whole =
            (before + bytes + f->direct_alignment - 1) & ~(size_t)(f->direct_alignment - 1);
        ssize_t n = TEMP_FAILURE_RETRY(pread(f->fd, buffer, whole, (off_t)(at - before)));
        if (n < 0 || (size_t)n < before + bytes) {
            rc = n < 0 ? -errno : -EIO;
            break;
        }
        copy_bounced(request, request->progress, buffer + before, bytes);
        request->progress += bytes;
    }
    free(buffer);
    return rc;
}

static void set_direct(const struct block_file *f, bool on)
{
    int flags = fcntl(f->fd, F_GETFL);
    fcntl(f->fd, F_SETFL, on ? flags | O_DIRECT : flags & ~O_DIRECT);
}

// Writes what O_DIRECT cannot. The kernel's page cache merges partial blocks, also at the end of an
// image that is no multiple of the block size. Nothing may stay in the cache before or after the
// write, because another host may use the disk in between. No other request runs at the same time.
static int write_unaligned(struct block_file *f, struct block_request *request,
                           int (*work)(struct block_file *f, struct block_request *request))
{
    off_t at = (off_t)(request->offset & ~(uint64_t)(PAGE - 1));
    off_t length = (off_t)(request->offset + request->length) - at + PAGE - 1;
    length &= ~(off_t)(PAGE - 1);
    posix_fadvise(f->fd, at, length, POSIX_FADV_DONTNEED);
    set_direct(f, false);
    int rc = work(f, request);
    set_direct(f, true);
    unsigned all = SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE | SYNC_FILE_RANGE_WAIT_AFTER;
    if (sync_file_range(f->fd, at, length, all) < 0 && rc == 0)
        rc = -errno;
    posix_fadvise(f->fd, at, length, POSIX_FADV_DONTNEED);
    return rc;
}

// Transfers through a buffer that O_DIRECT accepts, if the guest's buffers are not aligned. It
// works piece by piece, because a guest may request up to 4 GiB.
static int transfer_bounced(struct block_file *f, struct block_request *request)
{
    void *buffer;
    uint64_t left = request->length - request->progress;
    size_t size = left < BOUNCE_SIZE ? (size_t)left : BOUNCE_SIZE;
    int rc = 0;
    if (posix_memalign(&buffer, PAGE, size))
        return -ENOMEM;
    for (; rc == 0 && left > 0; left = request->length - request->progress) {
        uint64_t done = request->progress;
        struct iovec whole = {.iov_base = buffer, .iov_len = left < size ? (size_t)left : size};
        struct block_request piece = {.operation = request->operation,
                                      .offset = request->offset + done,
                                      .length = whole.iov_len,
                                      .iov = &whole,
                                      .iov_count = 1};
        if (request->operation == BLOCK_WRITE)
            copy_bounced(request, done, buffer, piece.length);
        rc = block_file_transfer(f, &piece);
        if (rc == 0 && request->operation == BLOCK_READ)
            copy_bounced(request, done, buffer, piece.length);
        if (rc == 0)
            request->progress += piece.length; // if the request is held, it continues here
    }
    free(buffer);
    return rc;
}

bool block_file_fits(const struct block_file *f, const struct block_request *request)
{
    if (request->file_role != BLOCK_IN_IMAGE)
        return true;
    if (!is_aligned(f, request))
        return false;
    uintptr_t mask = f->direct_alignment - 1;
    for (unsigned i = 0; i < request->iov_count; i++)
        if (((uintptr_t)request->iov[i].iov_base & mask) || (request->iov[i].iov_len & mask))
            return false;
    return true;
}

bool block_file_must_be_alone(const struct block_file *f, const struct block_request *request)
{
    bool writes = request->operation == BLOCK_WRITE || (request->operation == BLOCK_WRITE_ZEROES &&
                                                        block_file_fallocate_mode(request) < 0);
    return writes && !is_aligned(f, request);
}

int block_file_fallocate_mode(const struct block_request *request)
{
    enum {
        PUNCH = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE,
        ZERO = FALLOC_FL_ZERO_RANGE | FALLOC_FL_KEEP_SIZE,
    };
    if (request->operation == BLOCK_DISCARD)
        return PUNCH;
    // File systems support one or the other. The space is only freed with may_unmap.
    unsigned step = request->attempt + (request->may_unmap ? 0 : 1); // see BLOCK_FILE_WRITE_THEM
    if (step == 0)
        return PUNCH;
    return step == 1 ? ZERO : -1;
}

static int write_zeroes(struct block_file *f, struct block_request *request)
{
    void *zeroes;
    if (posix_memalign(&zeroes, PAGE, ZEROES_CHUNK))
        return -ENOMEM;
    memset(zeroes, 0, ZEROES_CHUNK);
    int rc = 0;
    while (rc == 0 && request->progress < request->length) {
        if (!block_file_may_submit(f)) {
            rc = BLOCK_FILE_HELD;
            break;
        }
        uint64_t left = request->length - request->progress;
        size_t bytes = left < ZEROES_CHUNK ? (size_t)left : ZEROES_CHUNK;
        ssize_t n = pwrite(f->fd, zeroes, bytes, (off_t)(request->offset + request->progress));
        if (n > 0)
            request->progress += (uint64_t)n;
        else if (n == 0)
            rc = -EIO;
        else if (errno != EINTR)
            rc = -errno;
    }
    free(zeroes);
    return rc;
}

bool block_file_lacks_fallocate(const struct block_request *request, int result)
{
    return (result == -EOPNOTSUPP || result == -EACCES) && block_file_fallocate_mode(request) >= 0;
}

static int deallocate(struct block_file *f, struct block_request *request)
{
    for (;; request->attempt++) {
        int mode = block_file_fallocate_mode(request);
        if (mode < 0)
            return is_aligned(f, request) ? write_zeroes(f, request)
                                          : write_unaligned(f, request, write_zeroes);
        if (!block_file_may_submit(f))
            return BLOCK_FILE_HELD;
        int rc;
        do
            rc = fallocate(f->fd, mode, (off_t)request->offset, (off_t)request->length) < 0 ? -errno
                                                                                            : 0;
        while (rc == -EINTR);
        if (!block_file_lacks_fallocate(request, rc))
            return rc;
        if (request->operation == BLOCK_DISCARD)
            return 0; // only a hint, which this file system does not support
    }
}

int block_file_sync(struct block_backend *backend)
{
    struct block_file *f = block_file_from_backend(backend);
    pthread_mutex_lock(&f->sync_lock);
    atomic_fetch_add(&f->syncs, 1);
    const int r = fdatasync(f->fd) < 0 ? -errno : 0;
    if (r && f->cache != BLOCK_CACHE_UNSAFE) // such a disk reports no errors of flushes
        atomic_store(&f->sync_error, r);
    atomic_fetch_add(&f->syncs, 1);
    pthread_mutex_unlock(&f->sync_lock);
    return r ?: atomic_load(&f->sync_error);
}

// A sync that is under way may have taken the error, and not have stored it yet. Repeating the
// flush waits for the same data as that sync does. Later syncs don't concern the request.
int block_file_end_flush(struct block_file *f, struct block_request *request)
{
    if (request->file_role != BLOCK_IN_IMAGE)
        return 0;
    const unsigned syncs = atomic_load(&f->syncs);
    if (syncs % 2 && (request->attempt == 0 || request->attempt == syncs)) {
        request->attempt = syncs;
        return -EAGAIN;
    }
    return atomic_exchange(&f->sync_error, 0);
}

static int block_file_flush(struct block_file *f, struct block_request *request)
{
    int r = -EAGAIN;
    while (r == -EAGAIN) {
        if (!block_file_may_submit(f))
            return BLOCK_FILE_HELD;
        if (fdatasync(f->fds[request->file_role]) < 0)
            return -errno;
        r = block_file_end_flush(f, request);
    }
    return r;
}

static int run(struct block_file *f, struct block_request *request)
{
    switch (request->operation) {
    case BLOCK_READ:
        if (!is_aligned(f, request))
            return read_unaligned(f, request);
        return block_file_fits(f, request) ? block_file_transfer(f, request)
                                           : transfer_bounced(f, request);
    case BLOCK_WRITE:
        if (!is_aligned(f, request))
            return write_unaligned(f, request, block_file_transfer);
        return block_file_fits(f, request) ? block_file_transfer(f, request)
                                           : transfer_bounced(f, request);
    case BLOCK_FLUSH:
        return block_file_flush(f, request);
    case BLOCK_DISCARD:
    case BLOCK_WRITE_ZEROES:
        return deallocate(f, request);
    }
    return -EINVAL;
}

int block_file_run(struct block_file *f, struct block_request *request)
{
    int rc = run(f, request);
    if (rc == BLOCK_FILE_HELD) {
        request->next = f->held; // in any order: the guest waits for all of them
        f->held = request;
    }
    return rc;
}

int block_file_check(struct block_file *f, struct block_request *request)
{
    const struct block_backend *b = &f->backend;
    request->progress = 0;
    request->attempt = 0;
    request->next = NULL;
    if (block_file_may_submit(f))
        note_write(f, request);
    if (request->operation == BLOCK_FLUSH)
        return f->cache == BLOCK_CACHE_UNSAFE ? 0 : 1;
    if (request->file_role != BLOCK_IN_IMAGE)
        return request->length == 0 ? 0 : 1; // the overlay has checked it
    if (request->offset > b->size || request->length > b->size - request->offset)
        return -EINVAL;
    if (request->operation != BLOCK_READ && b->read_only)
        return -EROFS;
    // A device deallocates only whole sectors. Part of a sector keeps its contents, or is
    // overwritten with zeroes.
    if (f->is_device && ((request->offset | request->length) & (f->device_sector - 1))) {
        if (request->operation == BLOCK_DISCARD)
            return 0;
        if (request->operation == BLOCK_WRITE_ZEROES)
            request->attempt = BLOCK_FILE_WRITE_THEM;
    }
    return request->length == 0 ? 0 : 1;
}

// The synchronous engine: each request completes before submit returns.

static int sync_attach(struct block_backend *backend, struct io_thread *thread)
{
    return 0;
}

static void sync_nothing(struct block_backend *backend)
{
}

static void sync_submit(struct block_backend *backend, struct block_request *request)
{
    struct block_file *f = block_file_from_backend(backend);
    int rc = block_file_check(f, request);
    if (rc > 0)
        rc = block_file_run(f, request);
    if (rc <= 0)
        block_file_complete(f, request, rc);
}

static void sync_kick(struct block_backend *backend)
{
    block_file_release(block_file_from_backend(backend));
}

static void sync_drain(struct block_backend *backend)
{
    struct block_file *f = block_file_from_backend(backend);
    block_file_release(f);
    backend->holding = f->held != NULL;
}

// Reads size and block sizes of the storage.
static int read_geometry(struct block_file *f)
{
    struct block_backend *b = &f->backend;
    struct stat st;
    if (fstat(f->fd, &st) < 0)
        return -errno;
    uint64_t size = (uint64_t)st.st_size;
    // Not what O_DIRECT needs: the guest's partitions are counted in logical sectors.
    uint32_t logical = SECTOR, physical = SECTOR;
    if (S_ISBLK(st.st_mode)) {
        int sector_size = 0;
        unsigned physical_size = 0;
        if (ioctl(f->fd, BLKGETSIZE64, &size) < 0 || ioctl(f->fd, BLKSSZGET, &sector_size) < 0)
            return -errno;
        f->device_sector = logical = (uint32_t)sector_size;
        if (ioctl(f->fd, BLKPBSZGET, &physical_size) == 0)
            physical = physical_size;
    } else if (S_ISREG(st.st_mode)) {
        physical = (uint32_t)st.st_blksize;
    } else {
        return -ENOTBLK;
    }
    if (f->sector_size)
        logical = f->sector_size;
    f->is_device = S_ISBLK(st.st_mode);
    b->logical_block_size = logical;
    b->physical_block_size = physical < logical || (physical & (physical - 1)) ? logical : physical;
    if (b->physical_block_size > 64 * 1024)
        b->physical_block_size = PAGE;
    b->size = size - size % logical;
    return 0;
}

int block_file_refresh(struct block_backend *backend)
{
    return read_geometry(block_file_from_backend(backend));
}

int block_file_find(const struct block_backend *backend, enum block_file_role file_role,
                    uint64_t offset, uint64_t *length)
{
    return ((const struct block_file *)backend)->fds[file_role];
}

void block_file_destroy(struct block_backend *backend)
{
    struct block_file *f = block_file_from_backend(backend);
    for (unsigned i = 0; i < BLOCK_FILE_ROLES; i++)
        cleanup_close(&f->fds[i]);
    free(f);
}

static const struct block_backend_ops sync_ops = {
    .attach = sync_attach,
    .detach = sync_nothing,
    .submit = sync_submit,
    .kick = sync_kick,
    .drain = sync_drain,
    .refresh = block_file_refresh,
    .find = block_file_find,
    .sync = block_file_sync,
    .destroy = block_file_destroy,
};

// Uses io_uring if it is available.
static int choose_engine(struct block_file *f, const struct block_file_config *config)
{
    int rc = config->engine == BLOCK_ENGINE_SYNC ? 0 : block_uring_create(f, config->rings);
    if (rc < 0 && config->engine == BLOCK_ENGINE_AUTO) {
        log_info("disk image '%s': io_uring isn't available (%s), using synchronous I/O", f->name,
                 rc == -EMFILE ? "no spare rings" : strerror(-rc));
        rc = 0;
    }
    return rc;
}

// Finds the alignment that O_DIRECT needs for this file by trying, because not every kernel reports
// it.
static int find_direct_alignment(struct block_file *f, uint32_t least)
{
    int flags = fcntl(f->fd, F_GETFL);
    if (flags < 0 || (!(flags & O_DIRECT) && fcntl(f->fd, F_SETFL, flags | O_DIRECT) < 0))
        return -errno;
    uint8_t *buffer;
    if (posix_memalign((void **)&buffer, 2 * PAGE, 2 * PAGE))
        return -ENOMEM;
    int rc = -EINVAL;
    for (uint32_t unit = SECTOR; unit <= PAGE && rc == -EINVAL; unit *= 8) {
        // A buffer that is aligned to the unit, but to nothing larger.
        rc = pread(f->fd, buffer + unit % PAGE, unit, 0) < 0 ? -errno : 0;
        f->direct_alignment = unit > least ? unit : least;
    }
    free(buffer);
    return rc;
}

int block_file_create(struct block_backend **backend, int fd, const char *name,
                      const struct block_file_config *config, struct error *err)
{
    struct block_file *f = calloc(1, sizeof(*f));
    if (!f)
        return error_set(err, ENOMEM, "disk image '%s': out of memory", name);
    snprintf(f->name, sizeof(f->name), "%s", name);
    f->fd = f->fds[BLOCK_IN_IMAGE] = fd;
    f->fds[BLOCK_IN_BASE] = config->overlay_fds ? config->overlay_fds[BLOCK_IN_BASE] : -1;
    f->fds[BLOCK_IN_MAP] = config->overlay_fds ? config->overlay_fds[BLOCK_IN_MAP] : -1;
    f->cache = config->cache;
    f->sync_lock = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    f->direct_alignment = 1;
    f->sector_size = config->sector_size;
    f->backend.ops = &sync_ops;
    f->backend.read_only = config->read_only;
    f->backend.can_discard = f->backend.can_write_zeroes = !config->read_only;
    int rc = 0;
    if (config->cache == BLOCK_CACHE_NONE) {
        rc = find_direct_alignment(f, config->direct_alignment);
        if (rc < 0) {
            error_set_errno(err, -rc,
                            "disk image '%s': the file system doesn't support direct I/O (use "
                            "cache=writeback instead of cache=none)",
                            name);
            goto fail;
        }
    }
    rc = read_geometry(f);
    if (rc < 0) {
        if (rc == -ENOTBLK)
            error_set(err, ENOTBLK, "disk image '%s' is not a regular file or block device", name);
        else
            error_set_errno(err, -rc, "cannot determine the size of disk image '%s'", name);
        goto fail;
    }
    if (f->backend.size == 0) {
        rc = error_set(err, EINVAL, "disk image '%s' is empty or too small (minimum: %u bytes)",
                       name, f->backend.logical_block_size);
        goto fail;
    }
    rc = choose_engine(f, config);
    if (rc < 0) {
        error_set_errno(err, -rc, "cannot set up io_uring for disk image '%s'", name);
        goto fail;
    }
    *backend = &f->backend;
    return 0;

fail:
    free(f);
    return rc;
}
