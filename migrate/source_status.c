// Describes a migration at its source (docs/reference/control.md, "The status of a migration").
#include <stdio.h>

#include "base/json_fields.h"
#include "migrate/result.h"
#include "migrate/source_internal.h"
#include "vmm/machine_migration.h"

// The networks whose connections break, because their relays could not be linked.
static json_t *broken_networks(const struct migration_source *s)
{
    json_t *ids = json_array();
    for (unsigned i = 0; i < s->user_nic_count; i++) {
        char id[16];
        if (!(atomic_load(&s->broken_nics) & 1u << i))
            continue;
        snprintf(id, sizeof(id), "net%u", s->user_nics[i]);
        json_array_append_new(ids, json_string(id));
    }
    return ids;
}

// Which disks the target gets copies of.
static json_t *source_list_disks(const struct migration_source *s)
{
    const struct machine_config *config = machine_config(s->machine);
    json_t *disks = json_array();
    for (unsigned i = 0; i < config->disk_count; i++) {
        char id[16];
        snprintf(id, sizeof(id), "disk%u", config->disks[i].number);
        json_array_append_new(disks, json_pack("{s:s, s:I, s:b, s:I}", "id", id, "size",
                                               (json_int_t)machine_disk_size(s->machine, i),
                                               "copied", (s->new_disks & 1u << i) != 0, "to_send",
                                               (json_int_t)s->to_send[i]));
    }
    return disks;
}

// Returns for how long nothing was sent, as far as earlier requests for the status show. Returns 0
// for a pause that is usual on a slow link.
static uint64_t source_stalled_ns(struct migration_source *s, uint64_t sent, uint64_t now)
{
    if (sent != s->seen_bytes || !s->seen_ns || s->phase != PHASE_ROUNDS) {
        s->seen_bytes = sent;
        s->seen_ns = now;
    }
    return now - s->seen_ns >= 3 * NSEC_PER_SEC ? now - s->seen_ns : 0;
}

static void source_add_progress(struct migration_source *s, uint64_t now, json_t *status)
{
    struct ram_sender_totals totals = {0};
    uint64_t bandwidth = s->bandwidth;
    if (s->sender) {
        totals = ram_sender_totals(s->sender);
        // No round is measured yet, and the first one is the longest.
        if (bandwidth == 0)
            bandwidth = (uint64_t)((unsigned __int128)totals.plain_bytes * NSEC_PER_SEC /
                                   ((now - s->rounds_ns) | 1));
    }
    // A slow link is busy with the sockets' buffers long after the last write.
    const uint64_t acknowledged = s->sender ? ram_sender_acknowledged_bytes(s->sender) : 0;
    const uint64_t stalled_ns = source_stalled_ns(s, totals.bytes + acknowledged, now);
    if (s->phase == PHASE_ROUNDS && atomic_load(&s->awaits_storage)) {
        json_object_set_new(status, "waits_for_storage", json_true());
    } else if (stalled_ns) {
        json_field_set_number(status, "stalled_ms", stalled_ns / NSEC_PER_MSEC);
        bandwidth = 0;
    }
    if (totals.round)
        progress_update(&s->progress,
                        &(struct progress_sample){.round = totals.round,
                                                  .sent = totals.plain_bytes,
                                                  .memory = totals.left,
                                                  .disks = disk_sender_left(s->disk_sender)});
    const struct progress_sample *shown = &s->progress.shown;
    const bool is_stuck = s->convergence.is_stuck && s->phase != PHASE_COMPLETED;
    json_object_set_new(status, "converging", json_boolean(!is_stuck));
    if (!is_stuck)
        json_field_set_number(status, "percent",
                              s->phase == PHASE_COMPLETED ? 100 : s->progress.percent);
    json_field_set_number(status, "pages", totals.pages);
    json_field_set_number(status, "zero_pages", totals.zero_pages);
    json_field_set_number(status, "bytes_per_second", bandwidth);
    json_field_set_number(status, "remaining_bytes", shown->memory + shown->disks);
    if (atomic_load(&s->uncompared))
        json_field_set_number(status, "uncompared_bytes", atomic_load(&s->uncompared));
    if (totals.round && s->disk_sender) {
        json_field_set_number(status, "remaining_disk_bytes", shown->disks);
        json_object_set_new(status, "disks", source_list_disks(s));
    }
}

// The figures until `end`. The caller holds the lock.
static struct migration_result source_result(const struct migration_source *s, uint64_t end)
{
    struct ram_sender_totals totals = {0};
    if (s->sender)
        totals = ram_sender_totals(s->sender);
    return (struct migration_result){
        .elapsed_ms = (end - s->started_ns) / NSEC_PER_MSEC,
        .downtime_us = s->downtime_ns / NSEC_PER_USEC,
        .rounds = totals.round,
        .bytes = totals.bytes,
        .plain_bytes = totals.plain_bytes,
        .snapshot_bytes = atomic_load(&s->snapshot_rate.bytes),
        .throttle = s->convergence.throttle,
        .slowed_ms = s->slowed_ns ? (end - s->slowed_ns) / NSEC_PER_MSEC : 0,
    };
}

void source_send_result(struct migration_source *s)
{
    pthread_mutex_lock(&s->lock);
    const struct migration_result result = source_result(s, s->finished_ns);
    pthread_mutex_unlock(&s->lock);
    struct byte_writer w = {0};
    migration_result_encode(&result, &w);
    channel_set_limit(&s->control, NSEC_PER_SEC);
    channel_send_frame(&s->control, MIGRATE_RESULT, &w); // the target has its own figures, too
    byte_writer_free(&w);
}

json_t *migration_source_status(struct migration_source *s)
{
    pthread_mutex_lock(&s->lock);
    uint64_t end = s->finished_ns ? s->finished_ns : clock_monotonic_ns();
    json_t *status = json_pack("{s:s, s:s}", "phase", source_phase_names[s->phase], "target",
                               s->params.target.text);
    if (*s->params.new_name)
        json_object_set_new(status, "new_name", json_string(s->params.new_name));
    if (s->params.has_id) {
        struct uuid id;
        char text[UUID_TEXT_SIZE];
        memcpy(id.bytes, s->params.id, sizeof(id.bytes));
        json_object_set_new(status, "migration_id", json_string(uuid_format(&id, text)));
    }
    const struct migration_result result = source_result(s, end);
    migration_result_describe(&result, status);
    source_add_progress(s, end, status);
    json_object_set_new(status, "snapshots_sent",
                        json_boolean(atomic_load(&s->has_sent_snapshots)));
    json_field_set_number(status, "dirty_bytes_per_second", s->dirty_rate);
    json_field_set_number(status, "expected_downtime_us",
                          s->convergence.expected_downtime_ns / NSEC_PER_USEC);
    json_field_set_number(status, "allowed_downtime_us",
                          s->convergence.grown_downtime_ns / NSEC_PER_USEC);
    json_field_set_number(status, "disk_bytes_per_second_limit",
                          s->convergence.storage_limit ?: s->convergence.disk_limit);
    json_object_set_new(status, "breaks_connections_of", broken_networks(s));
    if (s->phase == PHASE_COMPLETED && s->target_features & MIGRATE_FEATURE_COMMAND)
        json_object_set_new(status, "moves_command", json_boolean(s->params.moves_command));
    if (s->phase >= PHASE_FAILED)
        json_object_set_new(status, "error", json_string(s->err.message));
    pthread_mutex_unlock(&s->lock);
    return status;
}
