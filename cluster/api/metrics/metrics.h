// Metrics for monitoring, in Prometheus' text format 0.0.4. docs/reference/cluster-api.md has the
// list. They contain no secrets, but they name hosts and machines.
#pragma once

#include <jansson.h>
#include <pthread.h>

#include "cluster/agent/agent_driver.h"
#include "cluster/api/api.h"
#include "cluster/records/backup_records.h"

struct metrics {
    // Set before the start, and constant afterwards.
    const struct api *api;
    const struct agent_driver *agent;
    const atomic_bool *manages;

    pthread_mutex_t lock;  // guards the members below
    uint64_t collected_ns; // when the collection of `text` began
    char *text;            // the cached result; the struct's owner frees it
};

// Reads the store and returns the metrics, which the caller frees, or NULL if out of memory.
// Concurrent callers share one result, whose collection began after `since_ns` (CLOCK_MONOTONIC),
// the time when the request arrived.
char *metrics_collect(struct metrics *metrics, uint64_t since_ns);
// Returns when a certificate expires, in seconds since 1970, or 0 if it can't be read. `path` may
// be NULL.
uint64_t metrics_certificate_end(const char *path);
#define METRICS_TYPE "text/plain; version=0.0.4; charset=utf-8"

// The values that come from this ferryd rather than from a view.
struct metrics_own {
    const char *host, *runtime_dir;
    bool manages;
    uint64_t starts, migrations_done, migrations_aborted;
    uint64_t host_certificate_ends, ca_certificate_ends; // seconds since 1970; 0: it has none
    uint64_t clock_difference;                           // in seconds (common_clock.error_ms)
    const json_t *survey;                                // from survey_cluster(); may be NULL
    const json_t *verdicts; // "kind", "name" and "verdict" of what isn't fine; may be NULL
    const struct backup_records *backups; // as of view->time_ms; may be NULL
};

// Returns the text, which the caller frees, or NULL if out of memory. `view` is NULL if the store
// couldn't be read, and `member`, the status of this host's member, may be NULL.
char *metrics_text(const struct metrics_own *own, const struct record_view *view,
                   const json_t *member);
