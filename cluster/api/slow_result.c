#include "cluster/api/slow_result.h"

#include <pthread.h>
#include <stdlib.h>

#include "base/clock.h"

enum {
    REST_FACTOR = 20,
    QUICK_MS = 50, // a result that takes less CPU time isn't used again
};

struct slow_result {
    pthread_mutex_t lock;    // guards the rest; never held while waiting for another lock
    json_t *result;          // may be NULL
    uint64_t valid_until_ns; // CLOCK_MONOTONIC
};

struct slow_result *slow_result_create(void)
{
    struct slow_result *kept = calloc(1, sizeof(*kept));
    if (kept)
        pthread_mutex_init(&kept->lock, NULL);
    return kept;
}

void slow_result_destroy(struct slow_result *kept)
{
    if (!kept)
        return;
    json_decref(kept->result);
    pthread_mutex_destroy(&kept->lock);
    free(kept);
}

// Threads don't share JSON values, because Jansson's reference counts aren't thread-safe.
json_t *slow_result_get(struct slow_result *kept, json_t *(*compute)(struct api_call *call),
                        struct api_call *call)
{
    pthread_mutex_lock(&kept->lock);
    json_t *result =
        clock_monotonic_ns() < kept->valid_until_ns ? json_deep_copy(kept->result) : NULL;
    // While this thread computes a new result, the others use the old one.
    if (!result && kept->result)
        kept->valid_until_ns = clock_monotonic_ns() + 10 * NSEC_PER_SEC;
    pthread_mutex_unlock(&kept->lock);
    if (result)
        return result;
    const uint64_t began = clock_read_ns(CLOCK_THREAD_CPUTIME_ID);
    result = compute(call);
    const uint64_t took = clock_read_ns(CLOCK_THREAD_CPUTIME_ID) - began;
    pthread_mutex_lock(&kept->lock);
    json_decref(kept->result);
    kept->result = took >= QUICK_MS * NSEC_PER_MSEC ? json_deep_copy(result) : NULL;
    kept->valid_until_ns = clock_monotonic_ns() + REST_FACTOR * took;
    pthread_mutex_unlock(&kept->lock);
    return result;
}
