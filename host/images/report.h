// Reports the progress of a pull or an import to its caller.
#pragma once

#include "host/images/image_store.h"

struct image_report {
    const struct image_pull_options *options;
    struct image_progress progress;
};

static inline void image_report_update(struct image_report *report, uint64_t done, uint64_t total)
{
    report->progress.done = done;
    report->progress.total = total;
    if (report->options && report->options->progress)
        report->options->progress(&report->progress, report->options->opaque);
}

static inline void image_report_begin(struct image_report *report, enum image_step step,
                                      const char *what)
{
    report->progress = (struct image_progress){.step = step, .what = what};
    image_report_update(report, 0, 0);
}

// Tells the user about something that wasn't imported. The text may be untrusted: it is made
// printable.
void image_report_note(const struct image_report *report, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
