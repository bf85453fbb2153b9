#include "programs/ferry/text/migration_progress.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/units.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/style.h"

enum { TEXT_SIZE = 48, STUCK_LINE_MS = 5000 };

struct progress_line {
    char *text;
    size_t size;
    unsigned columns;
};

// Appends a part if the line still fits.
__attribute__((format(printf, 2, 3))) static void progress_add(const struct progress_line *line,
                                                               const char *format, ...)
{
    char part[80];
    va_list args;
    va_start(args, format);
    vsnprintf(part, sizeof(part), format, args);
    va_end(args);
    size_t length = strlen(line->text);
    if (!line->columns || length + strlen(part) < line->columns)
        snprintf(line->text + length, line->size - length, "%s", part);
}

static const char *progress_size(const json_t *object, const char *key, char text[TEXT_SIZE])
{
    return units_format_size(output_number_of(object, key), text, TEXT_SIZE);
}

static bool progress_is_stuck(const json_t *status)
{
    return json_is_false(json_object_get(status, "converging"));
}

static bool progress_waits_for_storage(const json_t *status)
{
    return json_is_true(json_object_get(status, "waits_for_storage"));
}

// How long the rest of the round takes at the measured rate. NULL if the rate is unknown, nothing
// is left, or the end of the round says nothing about the end of the migration.
static const char *progress_time(const json_t *status, char text[TEXT_SIZE])
{
    uint64_t rate = output_number_of(status, "bytes_per_second");
    if (!rate || !output_number_of(status, "remaining_bytes") || progress_is_stuck(status))
        return NULL;
    uint64_t seconds = output_number_of(status, "remaining_bytes") / rate + 1;
    if (seconds < 120)
        snprintf(text, TEXT_SIZE, "%" PRIu64 " s", seconds);
    else
        snprintf(text, TEXT_SIZE, "%" PRIu64 " min", (seconds + 30) / 60);
    return text;
}

static const char *progress_describe_phase(const char *phase)
{
    static const char *const texts[][2] = {
        {"connecting", "connecting to the destination"},
        {"preparing", "preparing the destination"},
        {"rounds", "starting the transfer"},
        {"frozen", "guest paused, copying the remaining data"},
        {"asking", "waiting for the cluster to confirm the new host"},
        {"committing", "starting the machine on the destination"},
        {"handover", "handing over the command and its log: keep this host running"},
        {"completed", "migration complete"},
        {"failed", "migration failed"},
        {"in-doubt", "outcome unknown: the machine may be running on the destination"},
    };
    for (size_t i = 0; i < sizeof(texts) / sizeof(texts[0]); i++)
        if (strcmp(phase, texts[i][0]) == 0)
            return texts[i][1];
    return phase;
}

static void progress_add_tail(const struct progress_line *line, const json_t *status)
{
    char text[TEXT_SIZE];
    if (output_number_of(status, "round") > 1)
        progress_add(line, ", downtime %" PRIu64 " ms",
                     output_number_of(status, "expected_downtime_us") / 1000);
    progress_add(line, ", sent %s", progress_size(status, "bytes", text));
}

// The most important things come first.
void migration_progress_format(const json_t *status, unsigned columns, char *out, size_t size)
{
    const struct progress_line line = {out, size, columns};
    const char *phase = output_text_of(status, "phase");
    uint64_t round = output_number_of(status, "round");
    char text[TEXT_SIZE], more[TEXT_SIZE];
    snprintf(out, size, "%s", progress_describe_phase(phase));
    if (strcmp(phase, "preparing") == 0 && output_number_of(status, "snapshot_bytes") > 1)
        snprintf(out, size, "copying snapshots or read-only files: %s sent",
                 progress_size(status, "snapshot_bytes", text));
    if (json_object_get(status, "uncompared_bytes"))
        snprintf(out, size, "comparing disks with the destination: %s left",
                 progress_size(status, "uncompared_bytes", text));
    if (!round || strcmp(phase, "rounds") != 0)
        return;
    if (progress_waits_for_storage(status)) {
        snprintf(out, size, "waiting for guest writes to be flushed to storage");
        return;
    }
    if (output_number_of(status, "stalled_ms")) {
        snprintf(out, size, "round %" PRIu64 ", nothing sent for %" PRIu64 " s", round,
                 output_number_of(status, "stalled_ms") / 1000);
        progress_add(&line, ": waiting on network, destination or disk");
        return;
    }
    if (progress_is_stuck(status)) {
        snprintf(out, size, "round %" PRIu64 ", not converging", round);
        progress_add(&line, ": guest writing %s/s, copying %s/s",
                     progress_size(status, "dirty_bytes_per_second", text),
                     progress_size(status, "bytes_per_second", more));
        progress_add_tail(&line, status);
        return;
    }
    snprintf(out, size, "copying, round %" PRIu64, round);
    // Later rounds would all show 99%, however much they have left.
    if (round == 1)
        progress_add(&line, ", %" PRIu64 "%%", output_number_of(status, "percent"));
    uint64_t disks = output_number_of(status, "remaining_disk_bytes");
    units_format_size(output_number_of(status, "remaining_bytes") - disks, text, sizeof(text));
    if (json_object_get(status, "remaining_disk_bytes"))
        progress_add(&line, ": %s disk and %s memory left",
                     units_format_size(disks, more, sizeof(more)), text);
    else
        progress_add(&line, ": %s left", text);
    if (progress_time(status, text))
        progress_add(&line, " (%s)", text);
    progress_add(&line, ", %s/s", progress_size(status, "bytes_per_second", text));
    if (round > 1) // the first round measures it
        progress_add(&line, ", guest writing %s/s",
                     progress_size(status, "dirty_bytes_per_second", text));
    progress_add_tail(&line, status);
}

static void progress_print_disks(struct migration_progress_display *display, const json_t *status)
{
    const json_t *disks = display->has_disks ? NULL : json_object_get(status, "disks"), *disk;
    char text[TEXT_SIZE];
    size_t i;
    json_array_foreach (disks, i, disk) {
        fprintf(stderr, "%s (%s) ", output_text_of(disk, "id"), progress_size(disk, "size", text));
        // The amount to send is rounded up to whole blocks, so it can exceed the size.
        const uint64_t bytes =
            MIN(output_number_of(disk, "to_send"), output_number_of(disk, "size"));
        if (json_is_true(json_object_get(disk, "copied")))
            fprintf(stderr, "will be copied: %s to send\n",
                    units_format_size(bytes, text, sizeof(text)));
        else
            fprintf(stderr, "is shared by both hosts\n");
        display->has_disks = true;
    }
}

// The first bytes only fill the buffers of the connections, and say nothing about the rate.
static void progress_print_estimate(struct migration_progress_display *display,
                                    const json_t *status)
{
    char time[TEXT_SIZE], rate[TEXT_SIZE];
    const uint64_t sent =
        output_number_of(status, "uncompressed_bytes") ?: output_number_of(status, "bytes");
    if (!display->has_disks || display->has_estimate || !progress_time(status, time) ||
        sent < output_number_of(status, "bytes_per_second"))
        return;
    fprintf(stderr, "copying disks and memory at %s/s, about %s remaining\n",
            progress_size(status, "bytes_per_second", rate), time);
    display->has_estimate = true;
}

// Whether the status has a new value other than 0 for a step. Remembers it.
static bool progress_has_step(const json_t *status, const char *key, uint64_t *shown)
{
    const uint64_t value = output_number_of(status, key);
    if (!value || value == *shown)
        return false;
    *shown = value;
    return true;
}

void migration_progress_print_steps(struct migration_progress_display *display,
                                    const json_t *status)
{
    char text[TEXT_SIZE];
    if (progress_has_step(status, "allowed_downtime_us", &display->allowed_downtime_us))
        fprintf(stderr,
                "not converging: allowing up to %" PRIu64
                " ms of downtime (set the limit with --downtime)\n",
                (display->allowed_downtime_us + 999) / 1000);
    if (progress_has_step(status, "disk_bytes_per_second_limit", &display->disk_limit))
        fprintf(stderr, "still not converging: throttling guest disk writes to %s/s\n",
                units_format_size(display->disk_limit, text, sizeof(text)));
    if (progress_has_step(status, "throttle", &display->throttle))
        fprintf(stderr,
                "still not converging: throttling write-heavy vCPUs by %g%% (set the limit with "
                "--throttle)\n",
                (double)display->throttle / 10);
}

void migration_progress_show(struct migration_progress_display *display, const json_t *status)
{
    bool terminal = isatty(STDERR_FILENO);
    char step[sizeof(display->step)], line[256];
    status_line_erase(&display->line);
    progress_print_disks(display, status);
    progress_print_estimate(display, status);
    migration_progress_print_steps(display, status);
    snprintf(step, sizeof(step), "%s %" PRIu64 " %" PRIu64, output_text_of(status, "phase"),
             output_number_of(status, "round"), output_number_of(status, "percent") / 10);
    if (progress_is_stuck(status) || progress_waits_for_storage(status))
        snprintf(step, sizeof(step), "%s stuck %" PRIu64, output_text_of(status, "phase"),
                 output_number_of(status, "elapsed_ms") / STUCK_LINE_MS);
    const bool has_finished = json_object_get(status, "error") ||
                              strcmp(output_text_of(status, "phase"), "completed") == 0;
    if (has_finished || (!terminal && strcmp(step, display->step) == 0))
        return;
    memcpy(display->step, step, sizeof(step));
    migration_progress_format(status, style_columns(stderr), line, sizeof(line));
    if (!status_line_show(&display->line, "%s", line))
        fprintf(stderr, "%s\n", line);
}

void migration_progress_end(struct migration_progress_display *display, const json_t *status)
{
    status_line_erase(&display->line);
    progress_print_disks(display, status);
    migration_progress_print_steps(display, status);
}

void migration_progress_print_result(FILE *out, const char *name, const json_t *status)
{
    const uint64_t bytes = output_number_of(status, "bytes"),
                   plain = output_number_of(status, "uncompressed_bytes");
    const uint64_t snapshots = output_number_of(status, "snapshot_bytes");
    const uint64_t throttle = output_number_of(status, "throttle");
    const char *target = output_text_of(status, "target");
    const char *new_name = output_text_of(status, "new_name");
    char text[TEXT_SIZE];
    fprintf(out, "%s migrated to %s%s%s: %s in %.3f s", name, target[0] ? target : "this host",
            *new_name ? " as " : "", new_name,
            units_format_size(bytes + snapshots, text, sizeof(text)),
            (double)output_number_of(status, "elapsed_ms") / 1000);
    if (output_number_of(status, "downtime_us")) // a guest that wasn't running has none
        fprintf(out, ", downtime %.3f ms, %" PRIu64 " rounds",
                (double)output_number_of(status, "downtime_us") / 1000,
                output_number_of(status, "round"));
    if (plain > bytes + bytes / 10)
        fprintf(out, ", compressed from %s",
                units_format_size(plain + snapshots, text, sizeof(text)));
    if (output_number_of(status, "slowed_ms")) {
        snprintf(text, sizeof(text), "vCPUs slowed by up to %g%%", (double)throttle / 10);
        fprintf(out, ", %s for %.1f s", throttle ? text : "disks slowed",
                (double)output_number_of(status, "slowed_ms") / 1000);
    }
    fputc('\n', out);
}
