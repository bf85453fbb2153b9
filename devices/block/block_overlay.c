#include "devices/block/block_overlay.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "base/log.h"
#include "devices/block/block_map.h"
#include "devices/block/overlay_mark.h"

enum {
    SECTOR = 512,
    PAGE = 4096,
    // A request that concerns several files is split into pieces, this many at a time.
    PIECES = 16,
    PIECE_IOVECS = 16,
};

// ---- data ----

struct overlay_split {
    struct overlay_split *next; // of all
    struct overlay_split *next_spare;
    struct block_request *parent;
    uint64_t done;    // bytes of the parent that have been dealt with or are in flight
    unsigned iov;     // the iovec of the parent at `done`,
    size_t iov_used;  // and its bytes before that
    unsigned pending; // pieces in flight, and 1 while pieces are being made
    int result;
    struct block_request pieces[PIECES];
    struct iovec iovecs[PIECES][PIECE_IOVECS];
};

// Requests of the overlay itself, one after the other. The next one is made when the last one has
// completed, which can happen within its submission: then the loop in overlay_run_job() continues,
// instead of a recursion.
struct job {
    struct block_request request;
    struct iovec iov;
    int step; // 0: idle
    int result;
    bool in_flight, running;
};

enum fill_step { FILL_IDLE, FILL_READ, FILL_WRITE, FILL_NEXT };
enum save_step { SAVE_IDLE, SAVE_DATA, SAVE_PAGE, SAVE_PAGE_DONE, SAVE_DONE };

struct block_overlay {
    struct block_backend backend; // first
    struct block_backend *files;
    struct block_map map;
    int map_fd;
    char name[128];
    uint64_t base_size; // rounded up to whole sectors

    // Writes to unmarked blocks are `fresh`. If one covers only part of a block, the rest comes
    // from the base first. No other fresh write runs meanwhile: it could be overwritten.
    unsigned fresh; // in flight
    struct block_request *filled;
    struct job fill;
    uint8_t *fill_buffer;     // one block
    uint64_t fill_offsets[2]; // of the blocks
    unsigned fill_count, fill_at;
    struct block_request *waiting, **waiting_end;
    bool starting; // overlay_start_waiting() does not nest

    // Saving the map: one round at a time. Flushes that come during a round get the next one.
    struct job save;
    struct iovec saved_piece;
    bool wrote_pages;
    struct block_request *flushes, *served;
    int save_error; // of the last round
    bool failed;    // after a failed sync nobody knows what is on the disk: no flush succeeds again

    // Grows to the most splits ever in use at the same time. After a lost lease, some are still in
    // use when the disk is destroyed.
    struct overlay_split *splits, *spare;
};

static struct block_overlay *overlay_from_backend(struct block_backend *backend)
{
    return (struct block_overlay *)backend; // its first member
}

static void overlay_complete(struct block_overlay *o, struct block_request *request, int result)
{
    request->result = result;
    o->backend.completed(o->backend.opaque, request);
}

static void overlay_pass(struct block_overlay *o, struct block_request *request,
                         enum block_file_role file_role)
{
    request->file_role = file_role;
    o->files->ops->submit(o->files, request);
}

static void overlay_run_job(struct block_overlay *o, struct job *job,
                            void (*next)(struct block_overlay *o, struct job *job))
{
    if (job->running)
        return;
    job->running = true;
    while (job->step && !job->in_flight)
        next(o, job);
    job->running = false;
}

static void overlay_submit_job(struct block_overlay *o, struct job *job,
                               enum block_operation operation, enum block_file_role file_role,
                               uint64_t offset)
{
    job->request = (struct block_request){.operation = operation,
                                          .offset = offset,
                                          .length = operation == BLOCK_FLUSH ? 0 : job->iov.iov_len,
                                          .iov = &job->iov,
                                          .iov_count = operation == BLOCK_FLUSH ? 0 : 1};
    job->in_flight = true;
    overlay_pass(o, &job->request, file_role);
}

// ---- requests for several files ----

static struct overlay_split *take_split(struct block_overlay *o)
{
    struct overlay_split *split = o->spare;
    if (split) {
        o->spare = split->next_spare;
        return split;
    }
    split = malloc(sizeof(*split));
    if (!split)
        return NULL;
    split->next = o->splits;
    o->splits = split;
    return split;
}

static void release_split(struct block_overlay *o, struct overlay_split *split)
{
    split->next_spare = o->spare;
    o->spare = split;
}

// Moves on in the parent's buffers by at most `length` bytes. Puts the buffers into `iov`, or
// clears them if that is NULL. Returns the number of bytes, which is smaller if the iovecs run out.
static uint64_t take_buffers(struct overlay_split *split, uint64_t length, struct iovec *iov,
                             unsigned *count)
{
    uint64_t taken = 0;
    while (taken < length && (!iov || *count < PIECE_IOVECS)) {
        const struct iovec *from = &split->parent->iov[split->iov];
        size_t left = from->iov_len - split->iov_used;
        size_t bytes = left < length - taken ? left : (size_t)(length - taken);
        uint8_t *at = (uint8_t *)from->iov_base + split->iov_used;
        if (!iov)
            memset(at, 0, bytes);
        else if (bytes)
            iov[(*count)++] = (struct iovec){at, bytes};
        taken += bytes;
        split->iov_used += bytes;
        if (split->iov_used == from->iov_len) {
            split->iov++;
            split->iov_used = 0;
        }
    }
    return taken;
}

// Which file has the contents at `offset`, and for how many bytes. BLOCK_FILE_ROLES: none, they are
// zero.
static enum block_file_role overlay_find_file(const struct block_overlay *o, uint64_t offset,
                                              uint64_t *length)
{
    bool marked;
    *length = block_map_run(&o->map, offset, *length, &marked);
    if (marked)
        return BLOCK_IN_IMAGE;
    if (offset >= o->base_size)
        return BLOCK_FILE_ROLES;
    if (*length > o->base_size - offset)
        *length = o->base_size - offset;
    return BLOCK_IN_BASE;
}

// Deals with the next part of the parent. Returns whether that has used piece number `n`.
static bool submit_piece(struct block_overlay *o, struct overlay_split *split, unsigned n)
{
    const struct block_request *parent = split->parent;
    uint64_t offset = parent->offset + split->done, length = parent->length - split->done;
    enum block_file_role file_role = overlay_find_file(o, offset, &length);
    struct block_request *piece = &split->pieces[n];
    *piece = (struct block_request){
        .operation = parent->operation, .offset = offset, .iov = split->iovecs[n], .split = split};
    if (parent->operation == BLOCK_DISCARD) {
        split->done += length;
        if (file_role != BLOCK_IN_IMAGE)
            return false; // nothing is stored there
    } else if (file_role == BLOCK_FILE_ROLES) {
        split->done += take_buffers(split, length, NULL, NULL);
        return false;
    } else {
        length = take_buffers(split, length, piece->iov, &piece->iov_count);
        split->done += length;
    }
    piece->length = length;
    split->pending++;
    overlay_pass(o, piece, file_role);
    return true;
}

static void run_split(struct block_overlay *o, struct overlay_split *split)
{
    struct block_request *parent = split->parent;
    while (split->result == 0 && split->done < parent->length) {
        split->pending = 1; // so that pieces that complete immediately don't end this loop
        for (unsigned n = 0; n < PIECES && split->done < parent->length;)
            n += submit_piece(o, split, n);
        if (--split->pending > 0)
            return;
    }
    int result = split->result;
    release_split(o, split);
    overlay_complete(o, parent, result);
}

static void overlay_begin_split(struct block_overlay *o, struct block_request *request)
{
    struct overlay_split *split = take_split(o);
    if (!split) {
        overlay_complete(o, request, -ENOMEM);
        return;
    }
    split->parent = request;
    split->done = split->iov = split->iov_used = 0;
    split->pending = 0;
    split->result = 0;
    run_split(o, split);
}

static void end_piece(struct block_overlay *o, const struct block_request *piece)
{
    struct overlay_split *split = piece->split;
    if (piece->result < 0)
        split->result = piece->result;
    if (--split->pending == 0)
        run_split(o, split);
}

// ---- writes to unmarked blocks ----

// Whether the block of this byte is unmarked, and the disk's contents before or behind the
// request share it.
static bool overlay_splits_unmarked(const struct block_overlay *o, uint64_t edge)
{
    return edge & (o->map.header.block_size - 1) && edge < o->backend.size &&
           !block_map_has(&o->map, edge);
}

// Finds the blocks of which the request covers only a part.
static unsigned find_partial(const struct block_overlay *o, const struct block_request *request,
                             uint64_t offsets[2])
{
    uint64_t mask = ~(uint64_t)(o->map.header.block_size - 1);
    uint64_t end = request->offset + request->length;
    unsigned count = 0;
    if (overlay_splits_unmarked(o, request->offset))
        offsets[count++] = request->offset & mask;
    if (overlay_splits_unmarked(o, end) && (count == 0 || offsets[0] != (end & mask)))
        offsets[count++] = end & mask;
    return count;
}

static void overlay_end_fresh(struct block_overlay *o, struct block_request *request, int result);

static void overlay_next_fill(struct block_overlay *o, struct job *job)
{
    uint64_t offset = o->fill_offsets[o->fill_at];
    uint64_t left = o->backend.size - offset;
    size_t length = left < o->map.header.block_size ? (size_t)left : o->map.header.block_size;
    size_t in_base = offset >= o->base_size           ? 0
                     : o->base_size - offset < length ? (size_t)(o->base_size - offset)
                                                      : length;
    struct block_request *request = o->filled;
    if (job->result < 0) {
        job->step = FILL_IDLE;
        overlay_end_fresh(o, request, job->result);
        return;
    }
    switch ((enum fill_step)job->step) {
    case FILL_READ:
        job->step = FILL_WRITE;
        memset(o->fill_buffer + in_base, 0, length - in_base);
        job->iov = (struct iovec){o->fill_buffer, in_base};
        if (in_base)
            overlay_submit_job(o, job, BLOCK_READ, BLOCK_IN_BASE, offset);
        break;
    case FILL_WRITE:
        job->step = FILL_NEXT;
        job->iov = (struct iovec){o->fill_buffer, length};
        overlay_submit_job(o, job, BLOCK_WRITE, BLOCK_IN_IMAGE, offset);
        break;
    case FILL_NEXT:
        if (++o->fill_at < o->fill_count) {
            job->step = FILL_READ;
            break;
        }
        job->step = FILL_IDLE;
        overlay_pass(o, request, BLOCK_IN_IMAGE);
        break;
    case FILL_IDLE:
        break;
    }
}

// False if the request must wait for others.
static bool overlay_try_fresh(struct block_overlay *o, struct block_request *request)
{
    uint64_t offsets[2];
    unsigned partial = find_partial(o, request, offsets);
    if (o->filled || (partial && o->fresh > 0))
        return false;
    o->fresh++;
    request->fresh = true;
    if (!partial) {
        overlay_pass(o, request, BLOCK_IN_IMAGE);
        return true;
    }
    o->filled = request;
    memcpy(o->fill_offsets, offsets, sizeof(offsets));
    o->fill_count = partial;
    o->fill_at = 0;
    o->fill.result = 0;
    o->fill.step = FILL_READ;
    overlay_run_job(o, &o->fill, overlay_next_fill);
    return true;
}

// Once one request waits, all later ones wait too. Otherwise one that must run alone could wait for
// ever.
static void overlay_begin_fresh(struct block_overlay *o, struct block_request *request)
{
    if (!o->waiting && overlay_try_fresh(o, request))
        return;
    request->next = NULL;
    *o->waiting_end = request;
    o->waiting_end = &request->next;
}

static void overlay_start_waiting(struct block_overlay *o)
{
    if (o->starting)
        return;
    o->starting = true;
    while (o->waiting) {
        // Take it from the list first: the backend uses its `next`.
        struct block_request *first = o->waiting, *rest = first->next;
        o->waiting = rest;
        if (!rest)
            o->waiting_end = &o->waiting;
        if (overlay_try_fresh(o, first))
            continue;
        first->next = o->waiting;
        o->waiting = first;
        if (!first->next)
            o->waiting_end = &first->next;
        break;
    }
    o->starting = false;
}

static void overlay_end_fresh(struct block_overlay *o, struct block_request *request, int result)
{
    request->fresh = false;
    o->fresh--;
    if (o->filled == request)
        o->filled = NULL;
    if (result == 0)
        block_map_mark(&o->map, request->offset, request->length);
    overlay_start_waiting(o);
    overlay_complete(o, request, result);
}

// ---- saving the map ----

static void overlay_start_round(struct block_overlay *o)
{
    o->served = o->flushes;
    o->flushes = NULL;
    // Only bits whose data was written before the sync starts.
    block_map_stage(&o->map);
    o->save.result = 0;
    o->save.step = SAVE_DATA;
}

static void complete_all(struct block_overlay *o, struct block_request *list, int result)
{
    while (list) {
        struct block_request *request = list;
        list = request->next;
        request->kept_data = !o->failed;
        overlay_complete(o, request, result);
    }
}

static void overlay_end_round(struct block_overlay *o)
{
    struct block_request *served = o->served, *rest = NULL;
    int result = o->save_error = o->save.result;
    if (result < 0 && o->save.request.operation == BLOCK_FLUSH) {
        log_error("disk image '%s': flush failed (%s); all further flushes will fail", o->name,
                  strerror(-result));
        o->failed = true;
        rest = o->flushes;
        o->flushes = NULL;
    }
    o->save.step = SAVE_IDLE;
    if (o->flushes)
        overlay_start_round(o); // the loop of overlay_run_job() continues with it
    complete_all(o, served, result);
    complete_all(o, rest, -EIO);
}

static void overlay_next_save(struct block_overlay *o, struct job *job)
{
    uint64_t offset;
    if (job->result < 0) {
        overlay_end_round(o);
        return;
    }
    switch ((enum save_step)job->step) {
    case SAVE_DATA:
        o->wrote_pages = false;
        job->step = SAVE_PAGE;
        overlay_submit_job(o, job, BLOCK_FLUSH, BLOCK_IN_IMAGE, 0);
        break;
    case SAVE_PAGE:
        if (block_map_next(&o->map, &job->iov, &offset)) {
            job->step = SAVE_PAGE_DONE;
            o->saved_piece = job->iov; // keep a copy, because the backend modifies the iovec
            overlay_submit_job(o, job, BLOCK_WRITE, BLOCK_IN_MAP, offset);
            break;
        }
        job->step = SAVE_DONE;
        if (o->wrote_pages)
            overlay_submit_job(o, job, BLOCK_FLUSH, BLOCK_IN_MAP, 0);
        break;
    case SAVE_PAGE_DONE:
        o->wrote_pages = true;
        block_map_written(&o->map, &o->saved_piece);
        job->step = SAVE_PAGE;
        break;
    case SAVE_DONE:
        overlay_end_round(o);
        break;
    case SAVE_IDLE:
        break;
    }
}

static void overlay_begin_flush(struct block_overlay *o, struct block_request *request)
{
    if (o->failed) {
        overlay_complete(o, request, -EIO);
        return;
    }
    if (!o->save.step && !block_map_is_unsaved(&o->map)) {
        overlay_pass(o, request, BLOCK_IN_IMAGE);
        return;
    }
    request->next = o->flushes;
    o->flushes = request;
    if (o->save.step)
        return;
    overlay_start_round(o);
    overlay_run_job(o, &o->save, overlay_next_save);
}

// ---- the backend ----

static void overlay_begin_read(struct block_overlay *o, struct block_request *request)
{
    uint64_t length = request->length;
    enum block_file_role file_role = overlay_find_file(o, request->offset, &length);
    if (length == request->length && file_role != BLOCK_FILE_ROLES)
        overlay_pass(o, request, file_role);
    else
        overlay_begin_split(o, request);
}

static int overlay_check(const struct block_overlay *o, const struct block_request *request)
{
    const struct block_backend *b = &o->backend;
    if (request->offset > b->size || request->length > b->size - request->offset)
        return -EINVAL;
    return request->operation != BLOCK_READ && b->read_only ? -EROFS : 0;
}

static void overlay_submit(struct block_backend *backend, struct block_request *request)
{
    struct block_overlay *o = overlay_from_backend(backend);
    bool marked;
    request->split = NULL;
    request->fresh = false;
    o->files->trace = backend->trace;
    if (request->operation == BLOCK_FLUSH) {
        overlay_begin_flush(o, request);
        return;
    }
    int r = overlay_check(o, request);
    if (r < 0 || request->length == 0) {
        overlay_complete(o, request, r);
        return;
    }
    if (request->operation == BLOCK_READ) {
        overlay_begin_read(o, request);
        return;
    }
    if (block_map_run(&o->map, request->offset, request->length, &marked) == request->length &&
        marked)
        overlay_pass(o, request, BLOCK_IN_IMAGE);
    else if (request->operation == BLOCK_DISCARD)
        overlay_begin_split(o, request);
    else
        overlay_begin_fresh(o, request);
}

static void overlay_on_completed(void *opaque, struct block_request *request)
{
    struct block_overlay *o = opaque;
    if (request == &o->save.request || request == &o->fill.request) {
        struct job *job = request == &o->save.request ? &o->save : &o->fill;
        job->in_flight = false;
        job->result = request->result;
        overlay_run_job(o, job, job == &o->save ? overlay_next_save : overlay_next_fill);
    } else if (request->split) {
        end_piece(o, request);
    } else if (request->fresh) {
        overlay_end_fresh(o, request, request->result);
    } else {
        o->backend.completed(o->backend.opaque, request);
    }
}

static void on_settled(void *opaque)
{
    struct block_overlay *o = opaque;
    o->backend.settled(o->backend.opaque);
}

static int overlay_attach(struct block_backend *backend, struct io_thread *thread)
{
    struct block_overlay *o = overlay_from_backend(backend);
    o->files->lease = backend->lease;
    return o->files->ops->attach(o->files, thread);
}

static void overlay_kick(struct block_backend *backend)
{
    struct block_overlay *o = overlay_from_backend(backend);
    o->files->ops->kick(o->files);
}

// The overlay does its follow-up work in each request's completion. So if the files have nothing in
// flight, neither has the overlay.
static void overlay_drain(struct block_backend *backend)
{
    struct block_overlay *o = overlay_from_backend(backend);
    o->files->ops->drain(o->files);
    if (block_map_is_unsaved(&o->map) && !o->files->holding && !o->failed &&
        (!backend->lease || lease_holds(backend->lease))) {
        overlay_start_round(o);
        overlay_run_job(o, &o->save, overlay_next_save);
        o->files->ops->drain(o->files);
    }
    backend->holding = o->files->holding;
    backend->unsaved = o->failed                        ? -EIO
                       : !block_map_is_unsaved(&o->map) ? 0
                       : o->save_error                  ? o->save_error
                                                        : -EIO;
}

static void overlay_detach(struct block_backend *backend)
{
    struct block_overlay *o = overlay_from_backend(backend);
    overlay_drain(backend);
    o->files->ops->detach(o->files);
}

static void copy_geometry(struct block_overlay *o)
{
    struct block_backend *b = &o->backend;
    b->size = o->files->size;
    b->logical_block_size = o->files->logical_block_size;
    // Writes of whole blocks need nothing from the base.
    b->physical_block_size = o->files->physical_block_size;
    if (b->physical_block_size < PAGE)
        b->physical_block_size = PAGE;
}

static int overlay_refresh(struct block_backend *backend)
{
    struct block_overlay *o = overlay_from_backend(backend);
    overlay_drain(backend);
    if (backend->holding || block_is_out_of_space(backend->unsaved))
        return -EBUSY;
    int r = o->files->ops->refresh(o->files);
    if (r == 0 && o->files->size < backend->size)
        r = -EIO; // the image was truncated
    if (r == 0 && o->files->size > backend->size)
        r = block_map_grow(&o->map, o->files->size);
    if (r == 0)
        copy_geometry(o);
    return r;
}

static int overlay_reload(struct block_backend *backend, struct error *err)
{
    struct block_overlay *o = overlay_from_backend(backend);
    return block_map_reload(&o->map, o->map_fd, o->name, err);
}

static int overlay_find(const struct block_backend *backend, enum block_file_role file_role,
                        uint64_t offset, uint64_t *length)
{
    const struct block_overlay *o = (const struct block_overlay *)backend; // its first member
    if (file_role == BLOCK_IN_IMAGE)
        file_role = overlay_find_file(o, offset, length);
    return file_role == BLOCK_FILE_ROLES ? -1
                                         : o->files->ops->find(o->files, file_role, offset, length);
}

// The map is small, and is saved by the next drain.
static int overlay_sync(struct block_backend *backend)
{
    struct block_overlay *o = overlay_from_backend(backend);
    return o->files->ops->sync(o->files);
}

int block_overlay_write_unsaved(const struct block_backend *backend, int fd)
{
    return block_map_write_unsaved(&((const struct block_overlay *)backend)->map, fd);
}

static void free_overlay(struct block_overlay *o)
{
    while (o->splits) {
        struct overlay_split *split = o->splits;
        o->splits = split->next;
        free(split);
    }
    block_map_free(&o->map);
    free(o->fill_buffer);
    free(o);
}

static void overlay_destroy(struct block_backend *backend)
{
    struct block_overlay *o = overlay_from_backend(backend);
    o->files->ops->destroy(o->files);
    free_overlay(o);
}

static const struct block_backend_ops overlay_ops = {
    .attach = overlay_attach,
    .detach = overlay_detach,
    .submit = overlay_submit,
    .kick = overlay_kick,
    .drain = overlay_drain,
    .refresh = overlay_refresh,
    .reload = overlay_reload,
    .find = overlay_find,
    .sync = overlay_sync,
    .destroy = overlay_destroy,
};

// Reads the map of a disk with `size` bytes. Everything that can fail is here.
static struct block_overlay *overlay_load(int map_fd, const char *name, uint64_t size,
                                          struct error *err)
{
    struct block_overlay *o = calloc(1, sizeof(*o));
    if (!o) {
        error_set(err, ENOMEM, "disk image '%s': out of memory", name);
        return NULL;
    }
    snprintf(o->name, sizeof(o->name), "%s", name);
    o->map_fd = map_fd;
    int r = block_map_load(&o->map, map_fd, name, size, err);
    if (r == 0 && size < o->map.header.base_size)
        r = error_set(err, EINVAL, "disk image '%s' is truncated (smaller than its backing file)",
                      name);
    if (r == 0 && posix_memalign((void **)&o->fill_buffer, PAGE, o->map.header.block_size))
        r = error_set(err, ENOMEM, "disk image '%s': out of memory", name);
    if (r < 0) {
        free_overlay(o);
        return NULL;
    }
    o->base_size = (o->map.header.base_size + SECTOR - 1) & ~(uint64_t)(SECTOR - 1);
    o->waiting_end = &o->waiting;
    return o;
}

static struct block_backend *overlay_connect(struct block_overlay *o, struct block_backend *files)
{
    o->files = files;
    o->backend.ops = &overlay_ops;
    o->backend.read_only = files->read_only;
    o->backend.can_discard = files->can_discard;
    o->backend.can_write_zeroes = files->can_write_zeroes;
    copy_geometry(o);
    files->completed = overlay_on_completed;
    files->settled = on_settled;
    files->opaque = o;
    return &o->backend;
}

int block_overlay_create(struct block_backend **backend, const struct block_files *files,
                         const char *name, const struct block_file_config *config,
                         struct error *err)
{
    struct block_file_config all = *config;
    struct block_backend *below = NULL;
    struct stat st;
    if (fstat(files->fds[BLOCK_IN_IMAGE], &st) < 0)
        return error_set_errno(err, errno, "cannot access disk image '%s'", name);
    struct block_overlay *o =
        overlay_load(files->fds[BLOCK_IN_MAP], name, overlay_disk_size((uint64_t)st.st_size), err);
    if (!o)
        return -err->code;
    all.overlay_fds = files->fds;
    int r = block_file_create(&below, files->fds[BLOCK_IN_IMAGE], name, &all, err);
    if (r < 0) {
        free_overlay(o);
        return r;
    }
    *backend = overlay_connect(o, below);
    return 0;
}

int block_overlay_create_above(struct block_backend **backend, struct block_backend *files,
                               int map_fd, const char *name, struct error *err)
{
    struct block_overlay *o = overlay_load(map_fd, name, files->size, err);
    if (!o)
        return -err->code;
    *backend = overlay_connect(o, files);
    return 0;
}
