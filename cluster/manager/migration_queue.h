// The migration queue limits how many machines migrate at a time, because each migration uses the
// hosts' network and makes the downtime of the others longer.
//
// This code is pure. The manager uses it to start migrations, and the API to explain why a
// migration waits.
#pragma once

#include "cluster/records/machine_counts.h"

enum {
    MIGRATIONS_PER_HOST = 2,     // concurrent migrations from and to one host
    MIGRATIONS_PER_CLUSTER = 16, // concurrent migrations in total
};

// The migrations in progress, and the requested migrations that are waiting.
struct migration_queue {
    unsigned under_way;
    unsigned *per_host; // indexed like the view's hosts
    size_t capacity;
    size_t *waiting; // indices of the view's machines: the oldest request first, then by UUID
    size_t waiting_count, waiting_capacity;
};

// Reads the queue from the unsettled machines of a view. Returns 0, or -ENOMEM, including when
// `unsettled` is NULL. Call migration_queue_free() in both cases.
int migration_queue_read(struct migration_queue *queue, const struct record_view *view,
                         const struct machine_entry *const *unsettled);
void migration_queue_free(struct migration_queue *queue);
// Returns the machine's position in the queue, from 1, or 0 if it isn't queued.
size_t migration_queue_position(const struct migration_queue *queue, const struct record_view *view,
                                const struct machine_entry *entry);
// Whether one more migration may start. If not, `reason` says what it waits for. `to` may be NULL,
// if the target isn't chosen yet.
bool migration_may_begin(const struct migration_queue *queue, const struct record_view *view,
                         const char *from, const char *to, char reason[RECORD_TEXT_SIZE]);
// Counts one more migration.
void migration_queue_begin(struct migration_queue *queue, const struct record_view *view,
                           const char *from, const char *to);
