#include "cluster/api/metrics/metrics.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/tls/tls.h"
#include "cluster/api/balance/survey.h"
#include "cluster/api/verdicts/verdicts.h"

uint64_t metrics_certificate_end(const char *path)
{
    struct tls_subject subject;
    struct error err;
    return path && tls_file_subject(tls_source(path), &subject, &err) == 0 ? (uint64_t)subject.ends
                                                                           : 0;
}

static void metrics_note_verdict(void *list, const struct judged *judged)
{
    json_array_append_new(list, json_pack("{s:s, s:s, s:s}", "kind", judged_kind_name(judged->kind),
                                          "name", judged->name, "verdict",
                                          verdict_name(judged->verdict.kind)));
}

// Uses a call of its own, which may hold the shared view. Returns NULL if the store doesn't answer.
static json_t *metrics_list_verdicts(const struct api *api)
{
    json_auto_t *list = json_array();
    struct api_call call;
    api_call_open(&call, api, 3 * NSEC_PER_SEC);
    call.caller = &api->here;
    json_auto_t *store = api_store_json(&call, REQUEST_MEMBERS);
    const bool is_complete = store && !verdicts_visit(&call, store, metrics_note_verdict, list);
    api_call_close(&call);
    return is_complete ? json_incref(list) : NULL;
}

static char *collect(const struct metrics *metrics)
{
    struct api_call call;
    auto_backup_records struct backup_records backups = {0};
    api_call_open(&call, metrics->api, 3 * NSEC_PER_SEC);
    struct metrics_own own = {
        .host = metrics->api->host,
        .runtime_dir = metrics->api->dir->path,
        .manages = atomic_load(metrics->manages),
        .starts = atomic_load(&metrics->agent->counters.starts),
        .migrations_done = atomic_load(&metrics->agent->counters.migrations_done),
        .migrations_aborted = atomic_load(&metrics->agent->counters.migrations_aborted),
        .host_certificate_ends = metrics_certificate_end(metrics->api->records.certificate),
        .ca_certificate_ends = metrics_certificate_end(metrics->api->records.ca),
        .clock_difference = (uint64_t)labs(atomic_load(&metrics->api->shared->clock_error)) / 1000,
        .backups = &backups,
    };
    bool readable = record_client_read(&call.records, &call.view, &call.err) == 0 &&
                    backup_records_read(&backups, &call.records, RECORD_BACKUP, &call.err) == 0;
    call.view.time_ms = record_client_time_ms(&call.records);
    json_auto_t *survey = readable ? survey_cluster(&call) : NULL;
    json_auto_t *verdicts = readable ? metrics_list_verdicts(metrics->api) : NULL;
    own.survey = survey;
    own.verdicts = verdicts;
    // The member's own status matters most when there is no leader.
    json_auto_t *member = metrics->api->client_host ? NULL : api_store_status(&call);
    char *text = metrics_text(&own, readable ? &call.view : NULL, member);
    api_call_close(&call);
    return text;
}

char *metrics_collect(struct metrics *metrics, uint64_t since_ns)
{
    pthread_mutex_lock(&metrics->lock);
    if (!metrics->text || metrics->collected_ns < since_ns) {
        free(metrics->text);
        metrics->collected_ns = clock_monotonic_ns();
        metrics->text = collect(metrics);
    }
    char *text = metrics->text ? strdup(metrics->text) : NULL;
    pthread_mutex_unlock(&metrics->lock);
    return text;
}
