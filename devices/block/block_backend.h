// The interface between virtio-blk and its storage.
//
// Threads: after attach, all functions are called on that I/O thread, and completions arrive there.
//
// Life cycle: created (any thread) -> attach -> submit/kick/drain ... -> detach -> destroy.
//
// Invariant: each submitted request completes exactly once, through backend->completed. After drain
// nothing is in flight. There are three exceptions: after a lost lease, requests that were not
// passed to the host are held until the lease is reinstated and kick is called. Without a
// connection to its server, a disk holds its requests until there is one again and kick was called.
// The same applies while that server has no space for writes that it has already acknowledged.
//
// A request that runs out of space fails, and virtio-blk submits it again later.
#pragma once

#include <errno.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/uio.h>

#include "base/error.h"
#include "base/io_thread.h"
#include "devices/block/block_changes.h"
#include "devices/connection_state.h"
#include "devices/execution_trace.h"
#include "devices/lease.h"

enum block_operation {
    BLOCK_READ,
    BLOCK_WRITE,
    BLOCK_FLUSH,        // everything that completed before is on stable storage
    BLOCK_DISCARD,      // contents become undefined; the storage may be freed
    BLOCK_WRITE_ZEROES, // contents become zero
};

// Which file a request is for. Only an overlay has files other than the image (block_overlay.h).
enum block_file_role { BLOCK_IN_IMAGE, BLOCK_IN_BASE, BLOCK_IN_MAP, BLOCK_FILE_ROLES };

// The open files of one disk. A plain disk has only an image; the other descriptors are -1. For an
// NBD disk, the image is the socket on which connections arrive. A qcow2 disk has that socket as
// its base, and its image is open only for reading.
struct block_files {
    int fds[BLOCK_FILE_ROLES];
};

// The submitter owns the request, and keeps it and the memory of its iovecs until it has completed.
struct block_request {
    enum block_operation operation;
    uint64_t offset;   // bytes from the start; offset + length <= backend->size
    uint64_t length;   // bytes: the sum of the iovecs for reads and writes; 0 for flush
    struct iovec *iov; // the backend may change the array while it owns the request
    unsigned iov_count;
    bool may_unmap; // write zeroes may free the storage
    int result;     // at completion: 0 or -errno
    // Set by the backend if a flush failed without dropping data, so that it's safe to retry.
    bool kept_data;
    // For the backend, while it owns the request.
    struct block_request *next;
    uint64_t progress;
    unsigned attempt;
    // For an overlay, which passes requests on to the backend of its files.
    enum block_file_role file_role; // else 0
    struct overlay_split *split;
    bool fresh;
};

// Whether `result` (0 or -errno) reports a full file system or an exceeded quota.
static inline bool block_is_out_of_space(int result)
{
    return result == -ENOSPC || result == -EDQUOT;
}

// The offsets of the last writes. At these offsets a disk differs from an older copy of it.
enum { BLOCK_TRAIL = 32 };
struct block_trail {
    uint64_t offsets[BLOCK_TRAIL]; // the newest is at (count - 1) % BLOCK_TRAIL
    uint64_t count;                // of all writes so far
};

static inline void block_trail_note(struct block_trail *trail, uint64_t offset)
{
    trail->offsets[trail->count++ % BLOCK_TRAIL] = offset;
}

struct block_backend;

struct block_backend_ops {
    int (*attach)(struct block_backend *backend, struct io_thread *thread);
    void (*detach)(struct block_backend *backend);
    // Takes over the request, which may complete before this returns.
    void (*submit)(struct block_backend *backend, struct block_request *request);
    // Passes everything that was submitted since the last kick to the host, with one system call.
    void (*kick)(struct block_backend *backend);
    // Waits until nothing is in flight and the backend's own data is on stable storage. `holding`
    // tells whether requests are held, `unsaved` whether the data could not be stored.
    void (*drain)(struct block_backend *backend);
    // After drain: completes the requests that are held with -ECANCELED. NULL if it can't.
    void (*cancel)(struct block_backend *backend);
    // Reads the size of the storage again, because it may have grown: 0 or -errno.
    int (*refresh)(struct block_backend *backend);
    // Reads the backend's own data again, after another process may have used the disk. Nothing is
    // in flight. NULL if it has none.
    int (*reload)(struct block_backend *backend, struct error *err);
    // Finds the file that has the contents at `offset` for this file role, for up to *length bytes,
    // and shortens *length to where another file starts. Returns its descriptor, or -1: they are
    // zero. Any thread; a range that is being written may be out of date. NULL if there are no
    // files.
    int (*find)(const struct block_backend *backend, enum block_file_role file_role,
                uint64_t offset, uint64_t *length);
    // Flushes for ferry itself, while the guest may continue. Returns 0 or -errno. The guest's next
    // flush gets an error, too, and each call returns the error until then. Any thread except the
    // disk's.
    int (*sync)(struct block_backend *backend);
    // Frees the backend and closes its descriptors.
    void (*destroy)(struct block_backend *backend);
};

struct block_backend {
    const struct block_backend_ops *ops;
    uint64_t size;                // bytes
    uint32_t logical_block_size;  // the guest's sectors, 512 .. 65536, a power of two
    uint32_t physical_block_size; // the best size for I/O
    bool read_only;
    bool can_discard, can_write_zeroes;
    bool holding; // after drain: requests are held, or writes that its server may still lose
    int unsaved;  // after drain: 0, or -errno if the backend could not store its own data
    int lacking;  // set by the user after drain: -ENOSPC or -EDQUOT while waiting for space, or 0
    // Called on the I/O thread when writes start to wait for space. Set by the user before attach.
    // NULL: such writes fail.
    void (*no_space)(void *opaque);
    void *no_space_opaque;
    // Checked before each submission to the host. Set by the user before attach; NULL for none.
    struct lease *lease;
    // Traces the writes. Set by the user while nothing is in flight; NULL for none.
    struct execution_trace_slot *trace;
    // The user records its writes here; NULL: the disk isn't being copied.
    struct block_changes *changes;
    // The user records its writes here, on the I/O thread or while that is idle.
    struct block_trail trail;
    // Set by the user before attach.
    void (*completed)(void *opaque, struct block_request *request);
    // Called after the last completion of a batch that completed outside of submit. Work for a
    // whole batch goes here.
    void (*settled)(void *opaque);
    void *opaque;
    struct connection_state *connection; // NULL if the backend needs no connection
};

struct block_rings;

enum block_cache {
    BLOCK_CACHE_WRITEBACK,    // through the host's page cache, a flush is an fdatasync
    BLOCK_CACHE_NONE,         // O_DIRECT, and a flush is an fdatasync
    BLOCK_CACHE_UNSAFE,       // a flush does nothing: for data that may be lost
    BLOCK_CACHE_WRITETHROUGH, // like writeback, but virtio-blk flushes after every write
};

enum block_engine {
    BLOCK_ENGINE_AUTO,  // io_uring where the kernel lets us, else synchronous
    BLOCK_ENGINE_URING, // an error where it isn't available
    BLOCK_ENGINE_SYNC,  // preadv and pwritev on the I/O thread
};

// How long the requests of an NBD disk wait for a connection, before they fail.
struct reconnect_delay {
    bool limited; // otherwise requests wait indefinitely
    uint64_t ns;
};

struct block_file_config {
    uint32_t direct_alignment; // minimum with O_DIRECT, for tests; 0: what the file needs
    uint32_t sector_size;      // as the guest sees it: 512 or 4096; 0: 512, or the sector size of a
                               // block device
    enum block_cache cache;
    enum block_engine engine;
    bool read_only;
    struct block_rings *rings; // the pool for its io_uring (block_rings.h); NULL: its own
    struct reconnect_delay reconnect_delay;
    const int *overlay_fds; // of an overlay, by enum block_file_role: its base and its map, which
                            // the backend takes over with the image. Else NULL
};

// A raw image: a regular file or block device that block_image_open() opened. On success the
// descriptor belongs to the backend. Errors name `name`.
int block_file_create(struct block_backend **backend, int fd, const char *name,
                      const struct block_file_config *config, struct error *err);
