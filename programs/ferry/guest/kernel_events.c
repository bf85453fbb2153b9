#include "programs/ferry/guest/kernel_events.h"

#include <fnmatch.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <syslog.h>

#include "base/json_fields.h"

enum {
    EVENTS_LIMIT = 100,
    DETAILED_EVENTS = 5,
    LINES_LIMIT = 80,
    LINE_SIZE = 300,
    GAP_US = 2000000, // not every report has a last line that says so
};

static const struct kernel_mark {
    const char *pattern, *kind;
    bool may_follow;  // the line can also be a later one of a report of this kind
    bool is_complete; // the line says it all
} kernel_marks[] = {
    {"WARNING: *", .kind = "warning"},
    {"UBSAN: *", .kind = "warning"},
    {"BUG: *", .kind = "oops"},
    {"kernel BUG at *", .kind = "oops"},
    {"*: ???? \\[#[0-9]*", .kind = "oops", .may_follow = true}, // "Oops: 0002 [#1]" and other traps
    {"*[Oo]ut of memory*: Killed process *", .kind = "out-of-memory", .is_complete = true},
};

static const struct kernel_mark *kernel_events_find_mark(const char *text)
{
    for (size_t i = 0; i < sizeof(kernel_marks) / sizeof(kernel_marks[0]); i++)
        if (fnmatch(kernel_marks[i].pattern, text, 0) == 0)
            return &kernel_marks[i];
    return NULL;
}

static void kernel_events_begin(struct kernel_events *events, const struct kernel_mark *mark,
                                const char *text)
{
    if (!events->list)
        events->list = json_array();
    const size_t count = json_array_size(events->list);
    events->is_open = !mark->is_complete;
    if (count == EVENTS_LIMIT)
        events->dropped++;
    else
        json_array_append_new(events->list,
                              json_pack("{s:s, s:[s]}", "kind", mark->kind, "lines", text));
}

static void kernel_events_add_line(struct kernel_events *events, uint64_t time_us, const char *text)
{
    const struct kernel_mark *mark = kernel_events_find_mark(text);
    const size_t count = json_array_size(events->list);
    const json_t *last = json_array_get(events->list, count - 1);
    json_t *lines = json_object_get(last, "lines");
    events->is_open &= time_us - events->last_us < GAP_US;
    events->last_us = time_us;
    const bool follows = mark && mark->may_follow && events->is_open &&
                         strcmp(mark->kind, json_field_text(last, "kind")) == 0;
    if (mark && !follows)
        kernel_events_begin(events, mark, text);
    else if (events->is_open && count <= DETAILED_EVENTS && json_array_size(lines) < LINES_LIMIT)
        json_array_append_new(lines, json_string(text));
    events->is_open &= !strstr(text, "---[ end trace");
}

// A record is "PRIORITY,SEQUENCE,MICROSECONDS,FLAGS;TEXT". The priority includes the facility, so
// what programs write to the log has a higher number than all of the kernel's own lines.
static void kernel_events_read_record(struct kernel_events *events, char *record)
{
    char *text = record, *fields = strsep(&text, ";"), *end;
    const unsigned long priority = strtoul(fields, &end, 10);
    const char *time = *end == ',' ? strchr(end + 1, ',') : NULL;
    if (!text || !time || end == fields || priority > LOG_WARNING)
        return;
    for (char *c = text; *c; c++)
        if (*c < ' ' || *c > '~') // an honest kernel has escaped these
            *c = '?';
    kernel_events_add_line(events, strtoull(time + 1, NULL, 10), text);
}

void kernel_events_read(struct kernel_events *events, const void *records, size_t length)
{
    const char *bytes = records;
    for (size_t at = 0; at < length;) {
        char record[LINE_SIZE];
        const char *newline = memchr(bytes + at, '\n', length - at);
        const size_t size = newline ? (size_t)(newline - bytes) - at : length - at;
        const size_t kept = MIN(size, sizeof(record) - 1);
        memcpy(record, bytes + at, kept);
        record[kept] = 0;
        kernel_events_read_record(events, record);
        at += size + 1;
    }
}

void kernel_events_print(const struct kernel_events *events)
{
    const json_t *event, *line;
    size_t i, j;
    json_array_foreach (events->list, i, event) {
        fprintf(stderr, "warning: the guest kernel reported a problem (%s):\n",
                json_field_text(event, "kind"));
        json_array_foreach (json_object_get(event, "lines"), j, line)
            fprintf(stderr, "  | %s\n", json_string_value(line));
    }
    if (events->dropped)
        fprintf(stderr, "warning: %" PRIu64 " more guest kernel events not shown\n",
                events->dropped);
}
