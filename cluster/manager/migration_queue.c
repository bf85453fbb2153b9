#include "cluster/manager/migration_queue.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"

static unsigned *migration_queue_count_of(const struct migration_queue *queue,
                                          const struct record_view *view, const char *host)
{
    const struct host_entry *entry = record_view_host(view, host);
    return entry ? &queue->per_host[entry - view->hosts] : NULL;
}

void migration_queue_begin(struct migration_queue *queue, const struct record_view *view,
                           const char *from, const char *to)
{
    unsigned *source = migration_queue_count_of(queue, view, from),
             *target = migration_queue_count_of(queue, view, to);
    queue->under_way++;
    if (source)
        ++*source;
    if (target)
        ++*target;
}

// Requests with the same revision are in the order of the UUIDs, which is that of the view.
static int compare_requests(const void *a, const void *b, void *opaque)
{
    const struct record_view *view = opaque;
    size_t one = *(const size_t *)a, other = *(const size_t *)b;
    uint64_t first = view->machines[one].machine.migrate_revision,
             second = view->machines[other].machine.migrate_revision;
    return first != second ? (first > second) - (first < second) : (one > other) - (one < other);
}

static int add_waiting(struct migration_queue *queue, size_t at)
{
    if (array_reserve(queue->waiting, queue->waiting_count, queue->waiting_capacity))
        return -ENOMEM;
    queue->waiting[queue->waiting_count++] = at;
    return 0;
}

size_t migration_queue_position(const struct migration_queue *queue, const struct record_view *view,
                                const struct machine_entry *entry)
{
    if (!migration_is_waiting(view, entry))
        return 0;
    for (size_t i = 0; i < queue->waiting_count; i++)
        if (&view->machines[queue->waiting[i]] == entry)
            return i + 1;
    return 0;
}

int migration_queue_read(struct migration_queue *queue, const struct record_view *view,
                         const struct machine_entry *const *unsettled)
{
    int r = unsettled ? 0 : -ENOMEM;
    if (queue->capacity < view->host_count) {
        unsigned *grown = realloc(queue->per_host, view->host_count * sizeof(*grown));
        if (!grown)
            return -ENOMEM;
        queue->per_host = grown;
        queue->capacity = view->host_count;
    }
    queue->under_way = 0;
    if (view->host_count)
        memset(queue->per_host, 0, view->host_count * sizeof(*queue->per_host));
    queue->waiting_count = 0;
    for (size_t i = 0; !r && unsettled[i]; i++) {
        const struct machine_entry *entry = unsettled[i];
        if (migration_takes_a_slot(entry))
            migration_queue_begin(queue, view, entry->owner.host, entry->owner.migration.target);
        if (migration_is_waiting(view, entry))
            r = add_waiting(queue, (size_t)(entry - view->machines));
    }
    if (queue->waiting_count)
        qsort_r(queue->waiting, queue->waiting_count, sizeof(*queue->waiting), compare_requests,
                (void *)(uintptr_t)view);
    return r;
}

void migration_queue_free(struct migration_queue *queue)
{
    free(queue->waiting);
    free(queue->per_host);
    *queue = (struct migration_queue){0};
}

bool migration_may_begin(const struct migration_queue *queue, const struct record_view *view,
                         const char *from, const char *to, char reason[RECORD_TEXT_SIZE])
{
    const char *hosts[] = {from, to};
    if (queue->under_way >= MIGRATIONS_PER_CLUSTER) {
        snprintf(reason, RECORD_TEXT_SIZE,
                 "the cluster is at its limit for concurrent migrations (%u)", queue->under_way);
        return false;
    }
    for (int i = 0; i < 2; i++) {
        const unsigned *count = hosts[i] ? migration_queue_count_of(queue, view, hosts[i]) : NULL;
        if (!count || *count < MIGRATIONS_PER_HOST)
            continue;
        snprintf(reason, RECORD_TEXT_SIZE,
                 "host '%s' is at its limit for concurrent migrations (%u)", hosts[i], *count);
        return false;
    }
    return true;
}
