// The file of --report: the conditions of a run, and the machine's counters over time
// (docs/reference/report.md). One thread at a time may use a report.
#pragma once

#include <jansson.h>

#include "vmm/config/machine_config.h"

struct run_report {
    const char *path; // owned by the caller
    json_t *document, *samples, *events;
    json_t *zero;      // the counters at the beginning; NULL: they count from the machine's start
    json_t *stats;     // the last result of the control method "stats", or NULL
    uint64_t begin_ns; // CLOCK_MONOTONIC
    uint64_t interval_ns; // between samples; it grows, so that the size of a report is limited
};

#define auto_report __attribute__((cleanup(run_report_free)))

#define OPTION_REPORT(type, member, ...)                                                           \
    TEXT_OPTION("report", "FILE", type, member,                                                    \
                "On exit, write versions, settings, timings and counters to FILE as JSON",         \
                __VA_ARGS__)

// Functions that can fail return 0 or -errno with a message.

// Checks that the file can be written, and wouldn't replace something else than JSON.
int run_report_check_path(const char *path, struct error *err);
// Checks the path, and records the host and the machine. `config` is NULL if this host has no
// configuration. Free the report also after a failure.
int run_report_open(struct run_report *report, const char *path,
                    const struct machine_config *config, struct error *err);
// The same for an existing machine of this host.
int run_report_open_named(struct run_report *report, const char *path, const char *runtime_dir,
                          const char *name, struct error *err);
void run_report_free(struct run_report *report);

// Starts the report's clock. Counters start at their values in `stats`. With NULL, they start at
// the machine's start, and so does the clock.
void run_report_begin(struct run_report *report, json_t *stats);
// `stats` and `event` come from the machine, and may be hostile or NULL. The caller keeps them.
void run_report_add_sample(struct run_report *report, json_t *stats);
void run_report_add_event(struct run_report *report, const json_t *event);
// Sets a member of the document. Takes ownership of `value`.
void run_report_set(struct run_report *report, const char *key, json_t *value);
// Exports the unfinished report so that another host can continue it. The caller owns the result.
json_t *run_report_export(const struct run_report *report);
void run_report_import(struct run_report *report, const json_t *untrusted);
// Writes the file. `is_complete`: the last sample was taken at the end of the run.
int run_report_write(struct run_report *report, bool is_complete, struct error *err);
