// The parts of the raw image backend that its two engines share. Users include block_backend.h.
#pragma once

#include <liburing.h>
#include <pthread.h>
#include <stdatomic.h>

#include "devices/block/block_backend.h"
#include "devices/block/block_rings.h"

struct block_uring;

struct block_file {
    struct block_backend backend; // first
    int fd;
    int fds[BLOCK_FILE_ROLES]; // of an overlay; [BLOCK_IN_IMAGE] is `fd`, the others -1 without one
    char name[128];            // for messages
    enum block_cache cache;
    bool is_device;            // a block device, else a regular file
    uint32_t device_sector;    // the device's sector size
    uint32_t sector_size;      // the requested size; 0: as the image has it
    uint32_t direct_alignment; // for buffers, offsets and lengths with O_DIRECT; else 1
    struct block_uring *uring; // NULL with the synchronous engine
    // Started, but not finished, because the lease was lost.
    struct block_request *held;

    // The kernel reports a failed write-back only to the first flush of an open file.
    pthread_mutex_t sync_lock; // allows one block_file_sync() at a time
    atomic_uint syncs;         // counts their starts and their ends, so it is odd during one
    atomic_int sync_error;     // -errno that one of them has taken from the guest; else 0
};

// Prepares a request and clears the backend's fields. 1: carry it out; 0: nothing to do; -errno:
// the request is impossible.
int block_file_check(struct block_file *file, struct block_request *request);
// Whether requests may be passed to the host now, which needs a valid lease.
bool block_file_may_submit(struct block_file *file);
// Runs the request on this thread from request->progress on, and returns its result.
// BLOCK_FILE_HELD if the lease was lost before the end: then file->held keeps the request.
enum { BLOCK_FILE_HELD = 1 };
int block_file_run(struct block_file *file, struct block_request *request);
// Whether O_DIRECT accepts the request as it is. Always true without O_DIRECT.
bool block_file_fits(const struct block_file *file, const struct block_request *request);
// Whether the request changes only part of a block that O_DIRECT writes as a whole. Then no other
// request of this disk may run: a write to the rest of the block would be lost.
bool block_file_must_be_alone(const struct block_file *file, const struct block_request *request);
// The fallocate mode for the current attempt, or -1 if only writing zeroes is left.
enum { BLOCK_FILE_WRITE_THEM = 2 }; // the first attempt that writes zeroes
int block_file_fallocate_mode(const struct block_request *request);
// Whether fallocate has failed because the file system doesn't support that mode. NFS 4.2 refuses
// all modes to a process that has given up its privileges after it opened the file.
bool block_file_lacks_fallocate(const struct block_request *request, int result);
// Advances the request by the transferred bytes; 0, or -EIO if there were none.
int block_file_advance(struct block_request *request, ssize_t bytes);
// Restarts the held requests.
void block_file_release(struct block_file *file);
// Reports the completion to the user of the backend.
void block_file_complete(struct block_file *file, struct block_request *request, int result);
// Call it when the host has reported a flush of the guest as successful. Returns the result for the
// guest, or -EAGAIN if the flush must be repeated.
int block_file_end_flush(struct block_file *file, struct block_request *request);
// The implementation of refresh, find, sync and destroy for both engines.
int block_file_refresh(struct block_backend *backend);
int block_file_find(const struct block_backend *backend, enum block_file_role file_role,
                    uint64_t offset, uint64_t *length);
int block_file_sync(struct block_backend *backend);
void block_file_destroy(struct block_backend *backend);

// Sets io_uring as the file's engine; -errno if it is not available.
int block_uring_create(struct block_file *file, struct block_rings *rings);

// ---- rings (block_rings.h) ----

struct block_ring {
    int fd;
    struct io_uring_params params;
    struct io_uring uring; // mapped while a disk uses it
};

// Gets a ring with these registered files. If `rings` is NULL, a new ring is made. -EMFILE
// if no spare ring is left.
int block_rings_acquire(struct block_rings *rings, const int *files, unsigned count,
                        struct block_ring *ring);
// `idle`: no request of the disk is left in the ring, so another disk can use it.
void block_rings_release(struct block_rings *rings, struct block_ring *ring, bool idle);
