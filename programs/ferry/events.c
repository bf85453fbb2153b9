// ferry events
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/units.h"
#include "cluster/api/streams/daemon_client.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/event_text.h"
#include "programs/ferry/text/output.h"

struct events_options {
    struct common_options common;
    uint64_t since;    // a revision; UINT64_MAX: none
    uint64_t since_ms; // a duration; 0: none
    bool once;
    struct event_text text;
    struct daemon_repeat repeat;
};

// Parses a revision, or a duration before now.
static int set_since(void *values, const char *text, struct error *err)
{
    struct events_options *o = values;
    uint64_t ago, now = clock_realtime_ns();
    o->since = UINT64_MAX;
    o->since_ms = 0;
    if (units_parse_number(text, UINT64_MAX - 1, &o->since) == 0)
        return 0;
    if (units_parse_duration(text, &ago) != 0)
        return error_set(
            err, EINVAL,
            "invalid value '%s': expected a duration (such as 1h or 10m) or a revision", text);
    o->since_ms = ago < now ? (now - ago) / NSEC_PER_MSEC : 1;
    return 0;
}

// ---- a machine of this host ----

static void events_print_one(const json_t *event, int format)
{
    if (format == OUTPUT_JSON) {
        output_json_line(event);
        return;
    }
    json_t *data = json_object_get(event, "data");
    json_object_del(data, "stats"); // too long for a line of text
    auto_free char *text =
        json_object_size(data) ? json_dumps(data, JSON_COMPACT | JSON_ENSURE_ASCII) : NULL;
    printf("%s %s%s%s\n", output_text_of(event, "time"), output_text_of(event, "event"),
           text ? " " : "", text ? text : "");
    fflush(stdout);
}

static int events_follow_here(const struct runtime_dir *dir, const char *name, void *opaque,
                              struct error *err)
{
    const struct events_options *o = opaque;
    struct control_client *client = NULL;
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &client, err);
    if (r)
        return r;
    r = control_client_call(client, "events.subscribe", NULL, NULL, 0, ACCESS_TIMEOUT_MS, NULL,
                            err);
    while (!r && !ferror(stdout)) {
        json_auto_t *event = NULL;
        r = control_client_next_event(client, -1, &event, err);
        if (!r)
            events_print_one(event, o->common.format);
    }
    control_client_close(client);
    return r == -ECONNRESET ? 0 : r; // the machine has stopped
}

// ---- the cluster ----

// "2026-05-04 12:30:00 UTC", from "2026-05-04T12:30:00.250Z"
static void print_time(const char *time)
{
    enum { DATE = 10, CLOCK = 8 };
    if (strlen(time) > DATE + 1 + CLOCK)
        printf("%.*s %.*s UTC  ", DATE, time, CLOCK, time + DATE + 1);
}

static void events_print_all(const json_t *events, struct event_text *text)
{
    char name[DAEMON_NAME_SIZE], sentence[EVENT_TEXT_SIZE];
    const json_t *event;
    size_t i;
    // Only some events of a deleted machine have its name, perhaps the last ones.
    json_array_foreach (events, i, event) {
        if (output_text_of(event, "name")[0])
            event_text_set_name(text, output_text_of(event, "uuid"),
                                daemon_name_of(NULL, event, name));
    }
    json_array_foreach (events, i, event) {
        if (!event_text_write(text, event, sentence))
            continue;
        print_time(output_text_of(event, "time"));
        puts(sentence);
    }
}

// Prints the events after `since`, and advances it. UINT64_MAX only reads the current revision. If
// there are `more` now, the next call prints them.
static int events_print_next(struct events_options *o, const char *name, uint64_t *since,
                             bool *more, struct error *err)
{
    json_t *params = json_object(), *result = NULL, *event;
    size_t i;
    if (name)
        json_object_set_new(params, "name", json_string(name));
    if (*since != UINT64_MAX)
        json_object_set_new(params, "since", json_integer((json_int_t)*since));
    if (o->since_ms)
        json_object_set_new(params, "since_ms", json_integer((json_int_t)o->since_ms));
    int r = daemon_call_again(&o->common, &o->repeat, DAEMON_CALL_MS, "vm.events", params, &result,
                              err);
    if (r)
        return r;
    const json_t *events = json_object_get(result, "events");
    if (o->common.format != OUTPUT_JSON)
        events_print_all(events, &o->text);
    else
        json_array_foreach (events, i, event)
            output_json_line(event);
    fflush(stdout);
    *since = output_number_of(result, "revision");
    *more = json_is_true(json_object_get(result, "more"));
    json_decref(result);
    return 0;
}

// `name`: only events of this machine. NULL: all.
static int events_follow_in_cluster(const char *name, void *opaque, struct error *err)
{
    struct events_options *o = opaque;
    uint64_t since = o->since;
    bool more = false;
    event_text_init(&o->text);
    int r = events_print_next(o, name, &since, &more, err);
    // After the first answer, wait while the store has no majority, and for a remote cluster while
    // no host answers. Stop if this host's own ferryd has exited.
    bool elsewhere = cluster_access_is_elsewhere(&o->common);
    while ((!o->once || (more && !r)) && !ferror(stdout) &&
           (!r || ((elsewhere || r == -EREMOTEIO) && since != UINT64_MAX &&
                   !error_is(err, "compacted")))) {
        o->repeat.awaits_change = !more && !r;
        if (more && !r)
            o->repeat.next_ns = 0;
        *err = (struct error){0};
        r = events_print_next(o, name, &since, &more, err);
    }
    event_text_free(&o->text);
    return r;
}

static int events(const struct subcommand *command, void *values, struct error *err)
{
    struct events_options *o = values;
    return *o->common.arguments ? command_run_on_machines(command, &o->common)
                                : events_follow_in_cluster(NULL, o, err);
}

static const struct option_spec options[] = {
    CALL_OPTION("since", "TIME|REVISION", set_since,
                "Show events since a relative time, such as 1h, or after a store revision "
                "(default: new events only)",
                .scope = OPTION_IN_CLUSTER),
    FLAG_OPTION("once", struct events_options, once, "Print past events and exit", .needs = "since",
                .scope = OPTION_IN_CLUSTER),
    OPTIONS_COMMON,
    {0},
};

const struct subcommand command_events = {
    .name = "events",
    .arguments = "[NAME]",
    .summary = "Stream events from a machine or a cluster",
    .details =
        "Omit NAME to stream events from every machine and host in the cluster. With --format "
        "json, the stream also includes the individual steps of starts and migrations. To resume "
        "on any host without missing events, pass the last event's store revision to --since.",
    .examples = "# Follow a machine's events\n"
                "ferry events web\n"
                "# Print the cluster's events from the last hour\n"
                "ferry events --since 1h --once\n",
    .options = options,
    OPTION_VALUES(struct events_options, .since = UINT64_MAX),
    .machines = &(const struct machine_command){.need = NEED_NOTHING,
                                                .here = events_follow_here,
                                                .in_cluster = events_follow_in_cluster},
    .act = events,
};
