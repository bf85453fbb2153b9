#include "cluster/api/balance/balancer.h"

#include <sys/param.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/api/methods.h"
#include "cluster/records/loads.h"
#include "cluster/records/shared_view.h"

enum {
    SAMPLES_PER_PATIENCE = 6,
    LONGEST_PAUSE_MS = 10 * 1000,
    LONGEST_REPORT_MS = 30 * 1000, // between two reports, which expire after a minute at least
    REST_FACTOR = 20,              // a plan is followed by a pause of so many times its duration
};

// What a round needs of the records.
struct balancer_view {
    struct settings_record settings;
    struct overload_record overload;
    unsigned cpus;
};

// An old view will do, so this doesn't ask the store.
static struct balancer_view balancer_read_view(const struct api *api)
{
    struct shared_view *shared = api->shared;
    pthread_rwlock_rdlock(&shared->lock);
    const struct host_entry *self = record_view_host(&shared->view, api->host);
    const struct balancer_view view = {shared->view.settings, shared->view.overload,
                                       self ? self->host.cpus : 0};
    pthread_rwlock_unlock(&shared->lock);
    return view;
}

// Returns 0 if the host isn't overloaded or has only just become so, 1 once other hosts should
// start to measure, and 2 when machines may migrate.
static int balancer_stage(const struct load_host *load, uint64_t patience_ms)
{
    return (load->suffered_ms >= patience_ms / 2) + (load->suffered_ms >= patience_ms);
}

static void balancer_report(struct balancer *balancer, const struct balancer_view *view,
                            bool is_wanted)
{
    const struct load_host *load = &balancer->meter.load;
    const uint64_t patience_ms = loads_patience_ms(&view->settings), now = clock_boottime_ns();
    const uint64_t interval_ms = MIN(patience_ms / 2, LONGEST_REPORT_MS);
    const int stage = balancer_stage(load, patience_ms);
    const bool is_due = now - balancer->reported_at >= interval_ms * NSEC_PER_MSEC ||
                        load->machine_count != balancer->reported_machines;
    if (!load->cpus || (stage == balancer->reported_stage && !(is_due && (is_wanted || stage))))
        return;
    struct record_client records = balancer->api->records;
    const uint64_t time_ms = record_client_time_ms(&records);
    auto_free char *report = loads_encode(load);
    struct change change;
    uint64_t revision;
    change_clear(&change);
    change_put(&change, RECORD_LOAD, balancer->api->host)->load =
        (struct load_record){.time_ms = time_ms, .report = report};
    // All hosts receive this record, so it is only rewritten as often as it has to be.
    if (stage && (!is_wanted || time_ms >= view->overload.time_ms + interval_ms))
        change_put(&change, RECORD_OVERLOAD, "")->overload.time_ms = time_ms;
    if (report && record_client_commit(&records, &change, &revision, &(struct error){0}) ==
                      CHANGE_COMMITTED) {
        balancer->reported_at = now;
        balancer->reported_stage = stage;
        balancer->reported_machines = load->machine_count;
    }
    record_client_close(&records);
}

// The plan is made first without `apply`, because each call with it has an entry in the audit.
static void balancer_act(struct balancer *balancer)
{
    const struct api_caller *caller = &balancer->api->here;
    const uint64_t began = clock_boottime_ns();
    json_auto_t *plan = NULL, *result = NULL;
    struct error err;
    if (began < balancer->plan_after)
        return;
    api_run(caller, "cluster.balance_plan", NULL, &plan, &err);
    const uint64_t now = clock_boottime_ns();
    balancer->plan_after = now + MIN(REST_FACTOR * (now - began), 60 * NSEC_PER_SEC);
    if (json_array_size(json_object_get(plan, "moves")) && !atomic_load(&balancer->thread.stop) &&
        api_run(caller, "cluster.balance", NULL, &result, &err))
        log_warning("cannot balance the cluster: %s", err.message);
}

static void *balancer_main(void *opaque)
{
    struct balancer *balancer = opaque;
    while (!atomic_load(&balancer->thread.stop)) {
        const struct balancer_view view = balancer_read_view(balancer->api);
        const uint64_t patience_ms = loads_patience_ms(&view.settings);
        const bool is_wanted =
            view.overload.mod && loads_are_recent(&view.settings, view.overload.time_ms,
                                                  record_client_time_ms(&balancer->api->records));
        if (view.settings.mod && view.settings.balance != BALANCE_OFF) {
            load_meter_sample(&balancer->meter, view.cpus, is_wanted || balancer->reported_stage,
                              patience_ms);
            balancer_report(balancer, &view, is_wanted);
        } else {
            load_meter_reset(&balancer->meter);
        }
        if (is_wanted && view.settings.balance == BALANCE_AUTO && atomic_load(balancer->manages))
            balancer_act(balancer);
        const uint64_t pause_ms = MIN(patience_ms / SAMPLES_PER_PATIENCE, LONGEST_PAUSE_MS);
        sleeper_sleep(&balancer->thread.sleeper, clock_boottime_ns() + pause_ms * NSEC_PER_MSEC);
    }
    load_meter_reset(&balancer->meter);
    return NULL;
}

int balancer_start(struct balancer *balancer, const struct api *api, const atomic_bool *manages,
                   struct error *err)
{
    *balancer = (struct balancer){.api = api, .manages = manages, .meter.dir = api->dir};
    return sleeping_thread_start(&balancer->thread, balancer_main, balancer, "the balancer thread",
                                 err);
}
