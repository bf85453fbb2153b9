// Shows the status of a migration (docs/reference/control.md) to a user, on standard error.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "programs/ferry/text/status_line.h"

// Initialize with {0}.
struct migration_progress_display {
    bool has_disks, has_estimate;                       // these were printed
    char step[64];                                      // of the last line
    uint64_t allowed_downtime_us, throttle, disk_limit; // the steps that were printed
    struct status_line line;
};

// Describes the progress in at most `columns` characters (0: no limit).
void migration_progress_format(const json_t *status, unsigned columns, char *line, size_t size);
// Says once which disks are copied, and how long that will take. Then shows one line that
// overwrites itself on a terminal. Without a terminal, there is a line for each phase, round and
// 10% of progress.
void migration_progress_show(struct migration_progress_display *display, const json_t *status);
// Only says what the migration has newly done about a guest that writes too fast. The other two
// functions include this.
void migration_progress_print_steps(struct migration_progress_display *display,
                                    const json_t *status);
// Removes that line. `status` is the last one, or NULL.
void migration_progress_end(struct migration_progress_display *display, const json_t *status);
// Prints one line about a completed migration.
void migration_progress_print_result(FILE *out, const char *name, const json_t *status);
