// The migration queue limits how many machines migrate at a time, because each migration uses the
// hosts' network and makes the downtime of the others longer.
//
// This code is pure. The manager uses it to begin migrations, and the API to explain why one waits.
#pragma once

#include "cluster/records/machine_counts.h"

enum {
    MIGRATIONS_PER_HOST = 2,     // at a time, from and to one host
    MIGRATIONS_PER_CLUSTER = 16, // at a time
};

// The migrations that are under way, and those that operators have requested and that wait.
struct migration_queue {
    unsigned under_way;
    unsigned *per_host; // with the indices of the view's hosts
    size_t capacity;
    size_t *waiting; // indices of the view's machines: the oldest request first, then by UUID
    size_t waiting_count, waiting_capacity;
};

// Reads the queue from the unsettled machines of a view. Returns 0, or -ENOMEM, also if `unsettled`
// is NULL. Call migration_queue_free() in both cases.
int migration_queue_read(struct migration_queue *queue, const struct record_view *view,
                         const struct machine_entry *const *unsettled);
void migration_queue_free(struct migration_queue *queue);
// Returns the machine's position among the waiting ones, from 1 on, or 0 if it doesn't wait.
size_t migration_queue_position(const struct migration_queue *queue, const struct record_view *view,
                                const struct machine_entry *entry);
// Whether one more migration may begin. If not, `reason` says what it waits for. `to` may be NULL,
// if the target isn't chosen yet.
bool migration_may_begin(const struct migration_queue *queue, const struct record_view *view,
                         const char *from, const char *to, char reason[RECORD_TEXT_SIZE]);
// Counts one more migration.
void migration_queue_begin(struct migration_queue *queue, const struct record_view *view,
                           const char *from, const char *to);
