#include "cluster/api/events/events.h"

#include "base/text/utc.h"
#include "cluster/records/host_health.h"
#include "cluster/records/replicas.h"

// A tombstone changes when the other records are deleted, and with each host that has cleaned up.
static json_t *describe_tombstone(const struct tombstone_record *tombstone)
{
    if (!tombstone->pending_cleanup.count && !tombstone->reason[0])
        return json_pack("{s:s}", "event", "delete");
    json_t *hosts = json_array();
    for (unsigned i = 0; i < tombstone->pending_cleanup.count; i++)
        json_array_append_new(hosts, json_string(tombstone->pending_cleanup.hosts[i].host));
    return json_pack("{s:s, s:o, s:s}", "event", "cleanup", "hosts", hosts, "reason",
                     tombstone->reason);
}

static json_t *events_describe_host(const struct record_change *change)
{
    const struct record *record = change->record;
    if (change->gone)
        return json_pack("{s:s, s:s}", "event", "host-removed", "host", record->key.name);
    // A fence has its own event, so the host counts as registered here.
    const struct host_entry host = {.host = record->value.host, .status.mod = 1};
    char problem[HOST_PROBLEM_SIZE];
    return json_pack("{s:s, s:s, s:b, s:s}", "event",
                     change->version == 1 ? "host-joined" : "host-changed", "host",
                     record->key.name, "draining", host.host.draining, "reason",
                     host_health_describe(&host, problem));
}

static json_t *describe_host_status(const struct record_change *change)
{
    const struct host_status_record *status = &change->record->value.host_status;
    if (change->gone)
        return NULL; // the host's own record is deleted with it
    return json_pack("{s:s, s:s, s:I}", "event",
                     status->declared_dead ? "declared-dead"
                     : status->fenced      ? "host-dead"
                                           : "host-alive",
                     "host", change->record->key.name, "incarnation",
                     (json_int_t)status->incarnation);
}

static json_t *describe_host_copy(const struct record_change *change)
{
    return change->gone ? NULL
                        : json_pack("{s:s, s:s, s:s}", "event", "host-copied", "host",
                                    change->record->key.name, "address",
                                    change->record->value.host_copy.address);
}

// An event must not show the migration's token, a secret.
static json_t *describe_owner(const struct owner_record *owner)
{
    const struct migration_record *migration = &owner->migration;
    json_t *event = json_pack("{s:s, s:s, s:s, s:I, s:s, s:s}", "event", "owner", "stage",
                              owner_stage_name(owner->stage), "host", owner->host, "epoch",
                              (json_int_t)owner->epoch, "migration",
                              migration->stage ? migration_stage_name(migration->stage) : "",
                              "target", migration->target);
    const struct replica_failover *failover = &owner->replica.failover;
    if (replica_is_starting(owner))
        json_object_update_new(event, json_pack("{s:I, s:I, s:b}", "replica_ms",
                                                (json_int_t)failover->time_ms, "max_loss_ns",
                                                (json_int_t)owner->replica.max_loss_ns, "exact",
                                                failover->exact_epoch != 0));
    return event;
}

static json_t *describe_desired(const struct machine_record *machine)
{
    const bool is_balanced = machine->migrate_to[0] && machine->migrate_reason[0];
    return json_pack("{s:s, s:I, s:I, s:s, s:s, s:s*}", "event", "desired", "cpus",
                     (json_int_t)machine->cpus, "memory", (json_int_t)machine->memory, "desired",
                     desired_state_name(machine->desired), "migrate_to", machine->migrate_to,
                     "reason", is_balanced ? machine->migrate_reason : NULL);
}

static json_t *events_describe_verdict(const struct verdict_record *record)
{
    json_t *event = json_pack("{s:s, s:s, s:s}", "event", "verdict", "verdict", record->verdict,
                              "reason", record->reason);
    if (strcmp(record->kind, "host") == 0 || strcmp(record->kind, "schedule") == 0)
        json_object_set_new(event, record->kind, json_string(record->name));
    return event;
}

static json_t *events_describe_state(const struct state_record *state)
{
    return json_pack("{s:s, s:s, s:s, s:s}", "event", "state", "state", state->state, "host",
                     state->host, "reason", state->reason);
}

static json_t *events_describe(const struct record_change *change)
{
    const union record_value *value = &change->record->value;
    bool gone = change->gone;
    switch (change->record->key.kind) {
    case RECORD_HOST:
        return events_describe_host(change);
    case RECORD_HOST_STATUS:
        return describe_host_status(change);
    case RECORD_HOST_COPY:
        return describe_host_copy(change);
    case RECORD_MACHINE:
        return gone ? json_pack("{s:s}", "event", "gone") : describe_desired(&value->machine);
    case RECORD_OWNER:
        return gone ? NULL : describe_owner(&value->owner);
    case RECORD_STATE:
        return gone ? NULL : events_describe_state(&value->state);
    case RECORD_TOMBSTONE:
        return gone ? json_pack("{s:s}", "event", "cleaned-up")
                    : describe_tombstone(&value->tombstone);
    case RECORD_VERDICT:
        return gone ? NULL : events_describe_verdict(&value->verdict);
    default:
        return NULL;
    }
}

static json_t *format_time(uint64_t ms)
{
    char text[40];
    if (!ms)
        return json_string("");
    utc_format(ms / 1000, "%FT%T", text, sizeof(text));
    return json_sprintf("%s.%03uZ", text, (unsigned)(ms % 1000));
}

static bool is_of_host(enum record_kind kind)
{
    return kind == RECORD_HOST || kind == RECORD_HOST_STATUS || kind == RECORD_HOST_COPY;
}

bool event_is_of_interest(enum record_kind kind)
{
    return is_of_host(kind) || kind == RECORD_MACHINE || kind == RECORD_OWNER ||
           kind == RECORD_STATE || kind == RECORD_TOMBSTONE || kind == RECORD_VERDICT;
}

json_t *event_describe(const struct record_change *change, const char *name, const char *tenant)
{
    enum record_kind kind = change->record->key.kind;
    const bool is_machine =
        !is_of_host(kind) &&
        (kind != RECORD_VERDICT || strcmp(change->record->value.verdict.kind, "machine") == 0);
    json_t *event = events_describe(change);
    if (!event)
        return NULL;
    json_object_set_new(event, "time", format_time(change->written_ms));
    json_object_set_new(event, "revision", json_integer((json_int_t)change->revision));
    json_object_set_new(event, "uuid", json_string(is_machine ? change->record->key.name : ""));
    json_object_set_new(event, "name", json_string(is_machine ? name : ""));
    if (tenant[0] && is_machine)
        json_object_set_new(event, "tenant", json_string(tenant));
    return event;
}
