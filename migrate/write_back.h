// Writes the host's cache of a machine's disks back while the guest runs, and measures what is
// left. The pause of a migration or snapshot ends the guest's requests and flushes the disks.
// Without this, it would wait for all that the guest has written since its own last flush.
//
// A pass waits for the requests in flight, and then flushes each disk. The blocks that the guest
// has begun to write since the start of a pass are left for the next one, or for the pause.
//
// Threads: one thread calls these functions, while the machine is held. A pass runs on a thread of
// its own, because a flush can take minutes.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "migrate/convergence.h"
#include "vmm/machine.h"

struct write_back;

// A value for `unflushed` that excludes even the disks that are otherwise always flushed.
#define WRITE_BACK_NOTHING (~0u)

// `unflushed` has a bit for each disk that the caller won't flush in the pause. Overlays and disks
// with a server count all the same, because each pause flushes them. 0 or -errno with a message.
int write_back_create(struct write_back **write_back, struct machine *machine, unsigned unflushed,
                      struct error *err);
// Starts a pass, unless there is nothing to write. The last pass has finished.
int write_back_begin(struct write_back *write_back, struct error *err);
// Waits at most `ns` for the end of the pass. Returns 1 if it has finished, 0 if not, or its -errno
// with a message.
int write_back_wait(struct write_back *write_back, uint64_t ns, struct error *err);
// The last pass has finished.
struct convergence_storage write_back_sample(const struct write_back *write_back);
// Limits by how many bytes each disk may change in a second; 0: no limit.
void write_back_limit(struct write_back *write_back, uint64_t bytes_per_second);
// Lifts the limit, and waits for a flush under way. NULL is allowed.
void write_back_free(struct write_back *write_back);
