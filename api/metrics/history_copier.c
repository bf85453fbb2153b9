#include "api/metrics/history_copier.h"

#include <stdlib.h>
#include <string.h>

#include "api/metrics/history.h"
#include "api/metrics/sampler.h"
#include "api/reach.h"
#include "base/background.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "base/json_fields.h"
#include "base/sleeper.h"

enum {
    DELAY_MS = 20000, // after the beginning of a step, when hosts have written the last one
    RETRY_MS = 5000,  // while the store doesn't answer
    PAUSE_MS = 100,   // between two hosts
};

struct history_copier {
    const struct api *api;
    struct sleeping_thread thread;
};

bool history_copier_runs_on(const struct host_entry *host)
{
    return host->host.mod && host->host.format && !host->host.client && !host->status.fenced;
}

// The copier with the highest hash wins. So few hosts get another one when members change.
static bool history_copier_keeps(const struct record_view *view, const char *me, const char *host)
{
    const char *chosen = "";
    uint64_t highest = 0;
    for (size_t i = 0; i < view->host_count; i++) {
        const char *name = view->hosts[i].name;
        if (!history_copier_runs_on(&view->hosts[i]) || strcmp(name, host) == 0)
            continue;
        // A CRC alone is linear, and would prefer some names.
        uint64_t hash = crc32c(crc32c(0, host, strlen(host)), name, strlen(name)) *
                        UINT64_C(0x9e3779b97f4a7c15);
        if (hash >= highest) {
            highest = hash;
            chosen = name;
        }
    }
    return strcmp(chosen, me) == 0;
}

// Returns false if the thread should end.
static bool history_copier_sleep(const struct history_copier *copier, uint64_t ms)
{
    const uint64_t until = clock_boottime_ns() + ms * NSEC_PER_MSEC;
    while (!atomic_load(&copier->thread.stop) && clock_boottime_ns() < until)
        sleeper_sleep(&copier->thread.sleeper, until);
    return !atomic_load(&copier->thread.stop);
}

// A host is only believed about its own machines. One that doesn't answer leaves a gap.
static void history_copier_ask(struct api_call *call, const char *host, uint64_t since_ms)
{
    const json_t *machine;
    size_t i;
    call->err = (struct error){0};
    if (reach_host(call, host, "host.history",
                   json_pack("{s:s, s:s, s:I}", "host", host, "period", "day", "since_ms",
                             (json_int_t)since_ms)))
        return;
    sampler_keep_copy(call->api->sampler, host, NULL, call->result);
    json_array_foreach (json_object_get(call->result, "machines"), i, machine) {
        const struct machine_entry *entry =
            record_view_machine(&call->view, json_field_text(machine, "uuid"));
        if (entry && strcmp(owner_last_host(&entry->owner), host) == 0)
            sampler_keep_copy(call->api->sampler, NULL, entry->uuid, machine);
    }
    json_decref(call->result);
    call->result = NULL;
}

static int history_copier_round(const struct history_copier *copier, uint64_t since_ms)
{
    struct api_call call;
    api_call_open(&call, copier->api, 5 * NSEC_PER_SEC);
    call.caller = &copier->api->here;
    int r = api_read(&call);
    for (size_t i = 0; !r && i < call.view.host_count; i++) {
        const struct host_entry *host = &call.view.hosts[i];
        if (!host->host.mod || host->status.fenced ||
            !history_copier_keeps(&call.view, copier->api->host, host->name))
            continue;
        if (!history_copier_sleep(copier, PAUSE_MS))
            break;
        history_copier_ask(&call, host->name, since_ms);
    }
    api_call_close(&call);
    return r;
}

static uint64_t history_copier_now_ms(void)
{
    return clock_realtime_ns() / NSEC_PER_MSEC;
}

static uint64_t history_copier_until_round(void)
{
    return HISTORY_STEP_MS - (history_copier_now_ms() - DELAY_MS) % HISTORY_STEP_MS;
}

// After a restart it catches up soon. Rounds overlap, so that one lost answer leaves no gap.
static void *history_copier_run(void *opaque)
{
    const struct history_copier *copier = opaque;
    uint64_t since_ms = 0;
    uint64_t pause_ms =
        sampler_has_history(copier->api->sampler) ? RETRY_MS : history_copier_until_round();
    background_begin();
    while (history_copier_sleep(copier, pause_ms)) {
        const uint64_t begun_ms = history_copier_now_ms();
        pause_ms = RETRY_MS;
        if (history_copier_round(copier, since_ms) == 0) {
            since_ms = begun_ms - 3 * (uint64_t)HISTORY_STEP_MS;
            pause_ms = history_copier_until_round();
        }
    }
    return NULL;
}

int history_copier_start(struct history_copier **out, const struct api *api, struct error *err)
{
    struct history_copier *copier = calloc(1, sizeof(*copier));
    if (!copier)
        return error_set(err, ENOMEM, "out of memory");
    copier->api = api;
    int r = sleeping_thread_start(&copier->thread, history_copier_run, copier,
                                  "the thread that copies graphs", err);
    if (r)
        free(copier);
    else
        *out = copier;
    return r;
}

void history_copier_stop(struct history_copier *copier)
{
    if (!copier)
        return;
    sleeping_thread_stop(&copier->thread);
    free(copier);
}
