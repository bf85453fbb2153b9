// Durable writes that do not block their caller, one at a time, with io_uring. With them, a
// member's loop writes a small frame itself, without waking another thread that blocks for it.
//
// All calls come from one thread. The memory must not change until files_ring_poll() reports the
// end of the write.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct files_ring;

// Returns -errno if the host does not support io_uring or forbids it.
int files_ring_open(struct files_ring **ring);
// No write may be in flight.
void files_ring_close(struct files_ring *ring);
// Returns a descriptor that becomes readable when a write ends.
int files_ring_descriptor(const struct files_ring *ring);
// Starts a write to a file that was opened with O_DSYNC. After -errno, no write has started.
int files_ring_begin(struct files_ring *ring, int file, uint64_t offset, const void *bytes,
                     size_t length);
// Returns 0 when the write is done and durable, and 1 while it is in flight. -EAGAIN means that it
// was not done or only in part: repeat it. Any other -errno means that it failed.
int files_ring_poll(struct files_ring *ring, bool wait);
