#include "devices/block/block_rings.h"

#include <errno.h>
#include <fcntl.h>
#include <liburing.h>
#include <stdbool.h>
#include <stdlib.h>
#include <unistd.h>

#include "devices/block/block_file.h"

// A spare ring costs the host about 18 KiB, so spare rings are small and few. Further disks use
// synchronous I/O.
enum { SPARES = 4, ENTRIES = 128, SPARE_ENTRIES = 64 };

struct block_rings {
    struct block_ring spares[SPARES]; // not mapped: no memory is used while no disk has them
    unsigned count;
    bool sealed;
};

// Restricts what the ring may do. The kernel offers no way to undo that.
static int restrict_ring(int fd)
{
    struct io_uring_restriction rules[] = {
        {.opcode = IORING_RESTRICTION_SQE_OP, .sqe_op = IORING_OP_READV},
        {.opcode = IORING_RESTRICTION_SQE_OP, .sqe_op = IORING_OP_WRITEV},
        {.opcode = IORING_RESTRICTION_SQE_OP, .sqe_op = IORING_OP_FSYNC},
        {.opcode = IORING_RESTRICTION_SQE_OP, .sqe_op = IORING_OP_FALLOCATE},
        {.opcode = IORING_RESTRICTION_SQE_FLAGS_REQUIRED, .sqe_flags = IOSQE_FIXED_FILE},
        {.opcode = IORING_RESTRICTION_REGISTER_OP, .register_op = IORING_REGISTER_FILES},
        {.opcode = IORING_RESTRICTION_REGISTER_OP, .register_op = IORING_UNREGISTER_FILES},
    };
    int rc = io_uring_register(fd, IORING_REGISTER_RESTRICTIONS, rules,
                               sizeof(rules) / sizeof(rules[0]));
    return rc < 0 ? rc : io_uring_register(fd, IORING_REGISTER_ENABLE_RINGS, NULL, 0);
}

static int block_rings_make(struct block_ring *ring, unsigned entries)
{
    // The completion queue has an entry for everything that may be in flight (block_uring.c).
    const unsigned flags = IORING_SETUP_CQSIZE | IORING_SETUP_R_DISABLED;
    ring->params = (struct io_uring_params){.cq_entries = 2 * entries,
                                            .flags = flags | IORING_SETUP_COOP_TASKRUN};
    ring->fd = io_uring_setup(entries, &ring->params);
    if (ring->fd == -EINVAL) { // kernels before 5.19 don't know this flag
        ring->params = (struct io_uring_params){.cq_entries = 2 * entries, .flags = flags};
        ring->fd = io_uring_setup(entries, &ring->params);
    }
    if (ring->fd < 0)
        return ring->fd;
    int rc = restrict_ring(ring->fd);
    if (rc < 0)
        close(ring->fd);
    return rc;
}

static int block_rings_map(struct block_ring *ring)
{
    int rc = io_uring_queue_mmap(ring->fd, &ring->params, &ring->uring);
    if (rc < 0)
        return rc;
    // Newer versions of liburing leave these to the caller, too.
    ring->uring.ring_fd = ring->uring.enter_ring_fd = ring->fd;
    ring->uring.flags = ring->params.flags;
    ring->uring.features = ring->params.features;
    for (unsigned i = 0; i < ring->params.sq_entries; i++)
        ring->uring.sq.array[i] = i;
    // Another disk may have used the ring before.
    ring->uring.sq.sqe_head = ring->uring.sq.sqe_tail = *ring->uring.sq.ktail;
    return 0;
}

int block_rings_acquire(struct block_rings *rings, const int *files, unsigned count,
                        struct block_ring *ring)
{
    int rc = 0;
    if (rings && rings->count > 0)
        *ring = rings->spares[--rings->count];
    else if (rings && rings->sealed)
        rc = -EMFILE;
    else
        rc = block_rings_make(ring, ENTRIES);
    if (rc < 0)
        return rc;
    rc = block_rings_map(ring);
    if (rc < 0) {
        close(ring->fd);
        return rc;
    }
    rc = io_uring_register_files(&ring->uring, files, count);
    if (rc < 0)
        io_uring_queue_exit(&ring->uring);
    return rc;
}

void block_rings_release(struct block_rings *rings, struct block_ring *ring, bool idle)
{
    // The kernel frees a closed ring in the background, and would hold the files until then.
    const bool is_empty = idle && io_uring_unregister_files(&ring->uring) == 0;
    const bool keep = is_empty && rings && rings->sealed && rings->count < SPARES;
    int fd = keep ? fcntl(ring->fd, F_DUPFD_CLOEXEC, 0) : -1;
    if (fd >= 0)
        rings->spares[rings->count++] = (struct block_ring){.fd = fd, .params = ring->params};
    io_uring_queue_exit(&ring->uring);
}

int block_rings_create(struct block_rings **rings)
{
    *rings = calloc(1, sizeof(**rings));
    return *rings ? 0 : -ENOMEM;
}

void block_rings_seal(struct block_rings *rings)
{
    while (rings->count < SPARES &&
           block_rings_make(&rings->spares[rings->count], SPARE_ENTRIES) == 0)
        rings->count++;
    rings->sealed = true;
}

void block_rings_destroy(struct block_rings *rings)
{
    while (rings && rings->count > 0)
        close(rings->spares[--rings->count].fd);
    free(rings);
}
