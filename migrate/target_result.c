// The result of a migration at its target.
#include "migrate/target_internal.h"

void target_measure_result(struct migration_target *t, bool running)
{
    const uint64_t bytes = ram_receiver_bytes(t->receiver);
    const uint64_t paused_ns = t->gap.before_ns + clock_boottime_ns() - t->gap.since_ns;
    pthread_mutex_lock(&t->err_lock);
    t->result = (struct migration_result){
        .elapsed_ms = (clock_monotonic_ns() - t->accepted_ns) / NSEC_PER_MSEC,
        .downtime_us = running ? paused_ns / NSEC_PER_USEC : 0,
        .rounds = t->confirmed_round,
        .bytes = bytes,
        .plain_bytes = bytes,
    };
    t->has_result = true;
    pthread_mutex_unlock(&t->err_lock);
}

void target_take_result(struct migration_target *t, const struct byte_writer *frame)
{
    pthread_mutex_lock(&t->err_lock);
    migration_result_decode(&t->result, frame->data, frame->length);
    pthread_mutex_unlock(&t->err_lock);
}

json_t *migration_target_status(struct migration_target *t)
{
    json_t *status = NULL;
    pthread_mutex_lock(&t->err_lock);
    if (t->has_result) {
        status =
            json_pack("{s:s, s:b, s:i}", "phase", "completed", "incoming", true, "percent", 100);
        migration_result_describe(&t->result, status);
    }
    pthread_mutex_unlock(&t->err_lock);
    return status;
}
