#include "host/diagnose/why.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "host/diagnose/findings.h"

void why_add(struct why *why, const char *kind, double weight, const char *action,
             const char *format, ...)
{
    char text[400];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof(text), format, args);
    va_end(args);
    weight = weight > 1 ? 1 : weight;
    json_t *finding = json_pack("{s:s, s:f, s:s, s:s}", "kind", kind, "weight", weight, "text",
                                text, "action", action);
    size_t at = 0;
    while (at < json_array_size(why->findings) &&
           why_number(json_array_get(why->findings, at), "weight") >= weight)
        at++;
    json_array_insert_new(why->findings, at, finding);
}

double why_number(const json_t *object, const char *key)
{
    double value = json_number_value(json_object_get(object, key));
    return value > 0 ? value : 0;
}

double why_growth(const json_t *before, const json_t *after, const char *key)
{
    double growth = why_number(after, key) - why_number(before, key);
    return growth > 0 ? growth : 0;
}

// Adds a finding if the machine isn't running, and returns whether it did so. No other checks apply
// then.
static bool why_check_state(struct why *why)
{
    const char *state = json_field_text(why->stats, "state");
    char action[100] = "";
    if (json_field_flag(why->stats, "guest_panicked")) {
        snprintf(action, sizeof(action), "ferry dump %s vmcore", why->name);
        why_add(why, "state", 1, action,
                "The guest kernel panicked. Dump its memory before you reset the machine.");
    }
    if (strcmp(state, "running") == 0)
        return false;
    if (strcmp(state, "paused") == 0 && !*action && !json_object_get(why->stats, "deleted_disks"))
        snprintf(action, sizeof(action), "ferry resume %s", why->name);
    else if (strcmp(state, "lease-lost") == 0)
        snprintf(action, sizeof(action), "ferry cluster status");
    if (*json_field_text(why->stats, "waits_for"))
        why_add(why, "space", 1, "df", "The machine is paused: %s.",
                json_field_text(why->stats, "waits_for"));
    else if (strcmp(state, "lease-lost") == 0)
        why_add(why, "state", 1, action,
                "The machine is stopped because its host lost contact with the cluster.");
    else if (!json_field_flag(why->stats, "guest_panicked"))
        why_add(why, "state", 1, action, "The machine isn't running (state: %s).",
                *state ? state : "gone");
    return true;
}

static void why_check_deleted_disks(struct why *why)
{
    const json_t *disk;
    size_t i;
    json_array_foreach (json_object_get(why->stats, "deleted_disks"), i, disk) {
        const char *id = json_field_text(disk, "id");
        char action[300];
        if (*json_field_text(why->stats, "title")) // a cluster's machine
            snprintf(action, sizeof(action), "ferry backup %s", why->name);
        else
            snprintf(action, sizeof(action), "ferry disk export %s/%s FILE, or ferry stop %s",
                     why->name, id, why->name);
        why_add(why, "deleted-disk", 1, action,
                "A file used by %s ('%.250s') was deleted or replaced, so its data will be lost "
                "when the machine's process exits.",
                id, json_field_text(disk, "path"));
    }
}

json_t *why_analyse(const char *name, const json_t *before, const json_t *after)
{
    struct why why = {
        .name = name,
        .before = before,
        .after = after,
        .old_stats = json_object_get(json_object_get(before, "machines"), name),
        .stats = json_object_get(json_object_get(after, "machines"), name),
        .seconds = why_growth(before, after, "time_ns") / 1e9,
        .findings = json_array(),
    };
    why_check_deleted_disks(&why);
    if (!why.findings || why_check_state(&why))
        return why.findings;
    if (!why.old_stats || why.seconds <= 0) {
        why_add(&why, "new", 0, "", "The machine just started, so there isn't enough data yet.");
        return why.findings;
    }
    why_check_cpu(&why);
    why_check_devices(&why);
    const char *problem = json_field_text(why.stats, "disk_problem");
    if (*problem)
        why_add(&why, "disk-problem", 1, "repair the storage, then run `ferry restart`", "%s.",
                problem);
    why_check_memory(&why);
    if (!json_array_size(why.findings))
        why_add_nothing(&why);
    return why.findings;
}
