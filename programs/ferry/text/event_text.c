#include "programs/ferry/text/event_text.h"

#include <stdio.h>
#include <string.h>

#include "base/text/utc.h"
#include "base/units.h"
#include "programs/ferry/text/output.h"

struct phrase {
    const char *of, *text;
};

// Returns NULL if there is none.
static const char *find_phrase(const struct phrase *phrases, const char *of)
{
    while (phrases->of && strcmp(phrases->of, of) != 0)
        phrases++;
    return phrases->text;
}

void event_text_init(struct event_text *text)
{
    *text = (struct event_text){.names = json_object(),
                                .desired = json_object(),
                                .deleted = json_object(),
                                .hosts = json_object()};
}

void event_text_free(struct event_text *text)
{
    json_decref(text->names);
    json_decref(text->desired);
    json_decref(text->deleted);
    json_decref(text->hosts);
}

void event_text_set_name(struct event_text *text, const char *uuid, const char *name)
{
    json_object_set_new(text->names, uuid, json_string(name));
}

static bool write_host(json_t *hosts, const json_t *event, char *out)
{
    static const struct phrase phrases[] = {
        {"host-joined", "joined the cluster"},
        {"host-removed", "was removed from the cluster"},
        {"host-alive", "is alive"},
        {"host-dead", "was lost: it stopped renewing its lease"},
        {"declared-dead", "was declared dead by an operator"},
        {NULL, NULL}};
    const char *kind = output_text_of(event, "event");
    const char *text = find_phrase(phrases, kind);
    if (strcmp(kind, "host-changed") == 0)
        text = json_is_true(json_object_get(event, "draining")) ? "is draining"
                                                                : "is accepting machines";
    if (output_text_of(event, "reason")[0])
        snprintf(out, EVENT_TEXT_SIZE, "host %s is unhealthy: %s", output_text_of(event, "host"),
                 output_text_of(event, "reason"));
    else if (strcmp(kind, "host-copied") == 0)
        snprintf(out, EVENT_TEXT_SIZE,
                 "rejected a duplicate of host %s: %s is running from a copy of its disk",
                 output_text_of(event, "host"), output_text_of(event, "address"));
    else
        snprintf(out, EVENT_TEXT_SIZE, "host %s %s", output_text_of(event, "host"),
                 text ? text : kind);
    // Placing or growing a machine rewrites its host's record without changing it.
    const char *host = output_text_of(event, "host");
    const bool is_repeated =
        strcmp(kind, "host-changed") == 0 && strcmp(output_text_of(hosts, host), out) == 0;
    json_object_set_new(hosts, host, json_string(out));
    return !is_repeated;
}

static bool write_verdict(const char *machine, const json_t *event, char *out)
{
    const char *host = output_text_of(event, "host"), *schedule = output_text_of(event, "schedule");
    const char *verdict = output_text_of(event, "verdict"),
               *reason = output_text_of(event, "reason");
    const char *kind = host[0] ? "host " : "";
    if (schedule[0])
        kind = "backup schedule ";
    snprintf(out, EVENT_TEXT_SIZE, "%s%s%s%s is %s%s%s", kind, host, schedule, machine,
             strcmp(verdict, "in-progress") == 0 ? "in progress" : verdict, reason[0] ? ": " : "",
             reason);
    return true;
}

static bool write_state(const char *name, const json_t *event, const char *desired, char *out)
{
    static const struct phrase phrases[] = {{"starting", "is starting"},
                                            {"running", "is running"},
                                            {"paused", "is paused"},
                                            {"stopped", "stopped"},
                                            {"failed", "failed"},
                                            {"hung", "is hung"},
                                            {"pending", "is waiting for a host"},
                                            {"lease-lost", "stopped after a lost lease"},
                                            {NULL, NULL}};
    const char *state = output_text_of(event, "state"), *host = output_text_of(event, "host"),
               *reason = output_text_of(event, "reason"), *text = find_phrase(phrases, state);
    // The process of a machine that is stopped has exited, and its host hasn't recorded that yet.
    if (strcmp(state, "starting") == 0 && strcmp(desired, "stopped") == 0)
        return false;
    snprintf(out, EVENT_TEXT_SIZE, "%s %s%s%s%s%s", name, text ? text : state,
             host[0] ? " on " : "", host, reason[0] ? ": " : "", reason);
    return true;
}

static bool write_desired(const char *name, const json_t *event, const json_t *before, char *out)
{
    const char *desired = output_text_of(event, "desired"),
               *target = output_text_of(event, "migrate_to");
    const char *reason = output_text_of(event, "reason");
    const uint64_t cpus = output_number_of(event, "cpus"),
                   memory = output_number_of(event, "memory");
    char size[32];
    if (target[0])
        snprintf(out, EVENT_TEXT_SIZE, "%s is scheduled to migrate to %s%s%s", name, target,
                 reason[0] ? " because " : "", reason);
    else if (cpus && strcmp(desired, "running") == 0) // 0.4.0's events have no size
        snprintf(out, EVENT_TEXT_SIZE, "%s is scheduled to run with %u CPU%s and %s", name,
                 (unsigned)cpus, cpus == 1 ? "" : "s",
                 units_format_size(memory, size, sizeof(size)));
    else
        snprintf(out, EVENT_TEXT_SIZE, "%s is scheduled to %s", name,
                 strcmp(desired, "running") == 0 ? "run" : "stop");
    return target[0] || strcmp(desired, output_text_of(before, "desired")) != 0 ||
           (strcmp(desired, "running") == 0 && (cpus != output_number_of(before, "cpus") ||
                                                memory != output_number_of(before, "memory")));
}

static bool write_failover(const char *name, const json_t *event, char *out)
{
    const uint64_t max_loss_ns = output_number_of(event, "max_loss_ns");
    char time[40], loss[32];
    utc_format(output_number_of(event, "replica_ms") / 1000, "%F %T UTC", time, sizeof(time));
    const int length =
        snprintf(out, EVENT_TEXT_SIZE, "%.140s is starting on %.64s from its replica as of %s",
                 name, output_text_of(event, "host"), time);
    if (json_is_true(json_object_get(event, "exact")))
        snprintf(out + length, EVENT_TEXT_SIZE - (size_t)length, ", without losing any writes");
    else if (max_loss_ns)
        snprintf(out + length, EVENT_TEXT_SIZE - (size_t)length, ", losing at most %s of writes",
                 units_format_duration(max_loss_ns, loss, sizeof(loss)));
    return true;
}

// The other steps of a start or a migration say nothing new.
static bool write_migration(const char *name, const json_t *event, char *out)
{
    static const struct phrase phrases[] = {{"reserved", "is migrating to"},
                                            {"done", "migrated to"},
                                            {"aborted", "failed to migrate to"},
                                            {NULL, NULL}};
    const char *text = find_phrase(phrases, output_text_of(event, "migration"));
    snprintf(out, EVENT_TEXT_SIZE, "%s %s %s", name, text ? text : "",
             output_text_of(event, "target"));
    return text;
}

static bool write_cleanup(const char *name, const json_t *event, char *out)
{
    const char *reason = output_text_of(event, "reason");
    const json_t *hosts = json_object_get(event, "hosts"), *host;
    size_t i, used;
    used = (size_t)snprintf(out, EVENT_TEXT_SIZE, "%s was deleted%s", name,
                            json_array_size(hosts) ? "; cleanup is pending on " : "");
    json_array_foreach (hosts, i, host) {
        if (used < EVENT_TEXT_SIZE)
            used += (size_t)snprintf(out + used, EVENT_TEXT_SIZE - used, "%s%s", i ? ", " : "",
                                     output_text(host));
    }
    if (reason[0] && used < EVENT_TEXT_SIZE)
        snprintf(out + used, EVENT_TEXT_SIZE - used, ": %s", reason);
    return true;
}

// `gone` and `cleaned-up` come together, unless a lost host has to clean up first.
static bool write_end(const char *name, const json_t *event, uint64_t deleted, char *out)
{
    const char *kind = output_text_of(event, "event");
    snprintf(out, EVENT_TEXT_SIZE, "%s %s", name,
             strcmp(kind, "delete") == 0       ? "is being deleted"
             : strcmp(kind, "gone") == 0       ? "was deleted"
             : strcmp(kind, "cleaned-up") == 0 ? "was cleaned up on all hosts"
                                               : kind);
    return strcmp(kind, "cleaned-up") != 0 || deleted != output_number_of(event, "revision");
}

bool event_text_write(struct event_text *text, const json_t *event, char out[EVENT_TEXT_SIZE])
{
    const char *kind = output_text_of(event, "event"), *uuid = output_text_of(event, "uuid"),
               *name = output_text_of(text->names, uuid);
    const json_t *before = json_object_get(text->desired, uuid);
    bool is_new;
    name = name[0] ? name : uuid;
    if (strcmp(kind, "verdict") == 0)
        return write_verdict(name, event, out);
    if (!uuid[0])
        return write_host(text->hosts, event, out);
    if (strcmp(kind, "state") == 0)
        return write_state(name, event, output_text_of(before, "desired"), out);
    if (strcmp(kind, "owner") == 0)
        return json_object_get(event, "replica_ms") ? write_failover(name, event, out)
                                                    : write_migration(name, event, out);
    if (strcmp(kind, "cleanup") == 0)
        return write_cleanup(name, event, out);
    if (strcmp(kind, "desired") == 0) {
        is_new = write_desired(name, event, before, out);
        json_object_set_new(text->desired, uuid, json_deep_copy(event));
        return is_new;
    }
    is_new = write_end(name, event, output_number_of(text->deleted, uuid), out);
    if (strcmp(kind, "gone") == 0)
        json_object_set(text->deleted, uuid, json_object_get(event, "revision"));
    return is_new;
}
