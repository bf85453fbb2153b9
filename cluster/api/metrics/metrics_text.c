#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/json_fields.h"
#include "cluster/api/methods.h"
#include "cluster/api/metrics/metrics.h"
#include "cluster/records/host_health.h"
#include "cluster/records/machine_counts.h"

static void head(FILE *out, const char *name, const char *type, const char *help)
{
    fprintf(out, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, type);
}

// Writes a label, and escapes backslashes, quotes and line feeds in its value.
static void put_label(FILE *out, const char *name, const char *value)
{
    fprintf(out, "%s=\"", name);
    for (; *value; value++) {
        if (*value == '\n')
            fputs("\\n", out);
        else if (*value == '\\' || *value == '"')
            fprintf(out, "\\%c", *value);
        else
            fputc(*value, out);
    }
    fputc('"', out);
}

static void put_one(FILE *out, const char *name, const char *label, const char *value,
                    uint64_t number)
{
    fprintf(out, "%s{", name);
    put_label(out, label, value);
    fprintf(out, "} %" PRIu64 "\n", number);
}

static void put_plain(FILE *out, const char *name, const char *type, const char *help,
                      uint64_t number)
{
    head(out, name, type, help);
    fprintf(out, "%s %" PRIu64 "\n", name, number);
}

// ---- hosts ----

static uint64_t host_number(const struct host_entry *host, const struct host_sums *sums,
                            unsigned which)
{
    const struct host_record *about = &host->host;
    const struct host_health health = host_health_of(host);
    const uint64_t numbers[] = {
        health.is_up,
        about->draining,
        health.condition == HOST_DEGRADED,
        health.condition == HOST_UNMANAGED,
        health.condition == HOST_SILENT,
        host->status.incarnation,
        about->cpus,
        about->memory,
        sums->cpus,
        sums->memory,
        sums->machines,
    };
    return numbers[which];
}

static void put_hosts(FILE *out, const struct record_view *view)
{
    static const struct {
        const char *name, *help;
    } series[] = {
        {"ferry_host_up", "Whether the host is renewing its lease."},
        {"ferry_host_draining", "Whether the host is drained."},
        {"ferry_host_degraded", "Whether the host has a failed pool or a full disk."},
        {"ferry_host_unmanaged", "Whether the host is alive but its ferryd is dead or hung."},
        {"ferry_host_silent",
         "Whether the host has stopped renewing its lease but isn't fenced yet."},
        {"ferry_host_incarnation", "Number of times the host has registered."},
        {"ferry_host_cpus", "Host CPUs available to machines."},
        {"ferry_host_memory_bytes", "Host memory available to machines."},
        {"ferry_host_promised_cpus", "Total vCPUs allocated to machines on the host."},
        {"ferry_host_promised_memory_bytes", "Total memory allocated to machines on the host."},
        {"ferry_host_machines", "Machines on the host."},
    };
    struct host_sums *sums = api_host_sums(view);
    for (unsigned k = 0; sums && k < sizeof(series) / sizeof(series[0]); k++) {
        head(out, series[k].name, "gauge", series[k].help);
        for (size_t i = 0; i < view->host_count; i++)
            put_one(out, series[k].name, "host", view->hosts[i].name,
                    host_number(&view->hosts[i], &sums[i], k));
    }
    free(sums);
}

static void metrics_text_put_survey(FILE *out, const json_t *survey)
{
    static const struct {
        const char *field, *name, *help;
    } series[] = {
        {"unplaced", "ferry_host_loss_unplaced_machines",
         "Machines that would not fit elsewhere if the host failed."},
        {"bound", "ferry_host_loss_bound_machines",
         "Machines that are tied to the host and cannot fail over."},
    };
    const json_t *balance = json_object_get(survey, "balance"),
                 *capacity = json_object_get(survey, "room");
    const json_t *host;
    size_t i;
    for (size_t k = 0; k < sizeof(series) / sizeof(series[0]); k++) {
        head(out, series[k].name, "gauge", series[k].help);
        json_array_foreach (capacity, i, host)
            put_one(out, series[k].name, "host", json_field_text(host, "host"),
                    json_field_number(host, series[k].field));
    }
    head(out, "ferry_host_overloaded", "gauge",
         "Whether guests on the host are waiting for CPU or memory.");
    json_array_foreach (capacity, i, host) {
        const char *name = json_field_text(host, "host");
        put_one(out, "ferry_host_overloaded", "host", name,
                json_list_find(json_object_get(balance, "overloaded"), "host", name) != NULL);
    }
    put_plain(out, "ferry_balance_moves", "gauge", "Migrations proposed by the balancer.",
              json_array_size(json_object_get(balance, "moves")));
}

// ---- machines ----

static void put_states(FILE *out, const struct record_view *view)
{
    static const char *const states[] = {"pending", "starting",   "running", "paused",
                                         "hung",    "lease-lost", "failed",  "stopped",
                                         "unknown", "lost",       "deleting"};
    enum { STATES = sizeof(states) / sizeof(states[0]) };
    uint64_t counts[STATES + 1] = {0};
    for (size_t i = 0; i < view->machine_count; i++) {
        unsigned k = 0;
        if (!view->machines[i].machine.mod)
            continue;
        const char *state = machine_state_of(view, &view->machines[i]);
        while (k < STATES && strcmp(states[k], state) != 0)
            k++;
        counts[k]++;
    }
    head(out, "ferry_machines", "gauge", "Machines by state.");
    for (unsigned k = 0; k < STATES; k++)
        put_one(out, "ferry_machines", "state", states[k], counts[k]);
    put_one(out, "ferry_machines", "state", "other", counts[STATES]);
}

static void put_machines(FILE *out, const struct record_view *view)
{
    static const struct {
        const char *name, *help;
    } series[] = {
        {"ferry_machine_running", "Whether the machine is running, and on which host."},
        {"ferry_machine_desired_running", "Whether the machine's desired state is running."},
        {"ferry_machine_failures", "Consecutive failures of the machine on its host."},
    };
    for (unsigned k = 0; k < sizeof(series) / sizeof(series[0]); k++) {
        head(out, series[k].name, "gauge", series[k].help);
        for (size_t i = 0; i < view->machine_count; i++) {
            const struct machine_entry *entry = &view->machines[i];
            const struct machine_record *machine = &entry->machine;
            char name[RECORD_NAME_SIZE];
            const uint64_t numbers[] = {
                strcmp(machine_state_of(view, entry), "running") == 0,
                machine->desired == DESIRED_RUNNING,
                entry->state.restarts,
            };
            if (!entry->machine.mod)
                continue;
            fprintf(out, "%s{", series[k].name);
            record_name_of(machine->tenant, machine->name, name);
            put_label(out, "machine", name);
            fputc(',', out);
            put_label(out, "host", entry->owner.host);
            fprintf(out, "} %" PRIu64 "\n", numbers[k]);
        }
    }
}

static void put_replica_states(FILE *out, const struct record_view *view)
{
    head(out, "ferry_replica_current", "gauge",
         "Whether the machine's replica is within its maximum loss.");
    for (size_t i = 0; i < view->machine_count; i++) {
        const struct machine_entry *entry = &view->machines[i];
        const enum replica_state state = entry->owner.replica.state;
        char name[RECORD_NAME_SIZE];
        if (!entry->machine.replica[0] || !entry->owner.ran)
            continue;
        record_name_of(entry->machine.tenant, entry->machine.name, name);
        put_one(out, "ferry_replica_current", "machine", name,
                state == REPLICA_CURRENT || state == REPLICA_EXACT);
    }
}

// Only the host that holds a machine's disks knows the lag.
static void put_replica_lags(FILE *out, const struct record_view *view, const char *runtime_dir)
{
    head(out, "ferry_replica_lag_seconds", "gauge",
         "Age of the replica's data, for machines whose disks are on this host.");
    for (size_t i = 0; i < view->machine_count; i++) {
        const struct machine_entry *entry = &view->machines[i];
        json_auto_t *progress =
            entry->machine.replica[0] ? api_replica_progress(runtime_dir, entry->uuid) : NULL;
        char name[RECORD_NAME_SIZE];
        if (!json_object_get(progress, "lag_ms"))
            continue;
        record_name_of(entry->machine.tenant, entry->machine.name, name);
        put_one(out, "ferry_replica_lag_seconds", "machine", name,
                json_field_number(progress, "lag_ms") / 1000);
    }
}

static void put_migrations(FILE *out, const struct record_view *view)
{
    head(out, "ferry_migrations", "gauge", "Migrations by stage.");
    for (enum migration_stage stage = MIGRATION_RESERVED; stage <= MIGRATION_ABORTED; stage++) {
        uint64_t count = 0;
        for (size_t i = 0; i < view->machine_count; i++)
            count += view->machines[i].owner.migration.stage == stage;
        put_one(out, "ferry_migrations", "stage", migration_stage_name(stage), count);
    }
}

// ---- verdicts ----

static void metrics_text_put_verdicts(FILE *out, const json_t *verdicts)
{
    const json_t *one;
    size_t i;
    head(out, "ferry_verdict", "gauge",
         "Always 1; a host, machine or backup schedule that is in progress, stuck or unknown.");
    json_array_foreach (verdicts, i, one) {
        fprintf(out, "ferry_verdict{kind=\"%s\",", json_field_text(one, "kind"));
        put_label(out, "name", json_field_text(one, "name"));
        fprintf(out, ",verdict=\"%s\"} 1\n", json_field_text(one, "verdict"));
    }
}

// ---- backups ----

static void metrics_text_put_age(FILE *out, const struct backup_records *all, const char *subject,
                                 const char *name, uint64_t now_ms)
{
    const uint64_t good_ms =
        backup_record_good_ms(&record_list_find(&all->backups, subject)->value.backup);
    if (good_ms)
        put_one(out, "ferry_backup_age_seconds", "machine", name,
                now_ms > good_ms ? (now_ms - good_ms) / 1000 : 0);
}

static void metrics_text_put_duty(void *out, const struct backup_duty *duty)
{
    fputs("ferry_backup_due{", out);
    put_label(out, "machine", duty->name);
    fputc(',', out);
    put_label(out, "repository", duty->repository->value.repository.location);
    fprintf(out, "} %d\n", duty->is_due);
}

static void metrics_text_put_backups(FILE *out, const struct backup_records *all,
                                     const struct record_view *view)
{
    const struct record_list *repositories = &all->repositories;
    head(out, "ferry_backup_age_seconds", "gauge",
         "Time since the machine's last successful backup started.");
    metrics_text_put_age(out, all, view->settings.cluster, BACKUP_RECORDS_NAME, view->time_ms);
    for (size_t i = 0; all->backups.count && i < view->machine_count; i++) {
        const struct machine_entry *entry = &view->machines[i];
        char name[RECORD_NAME_SIZE];
        record_name_of(entry->machine.tenant, entry->machine.name, name);
        if (entry->machine.mod)
            metrics_text_put_age(out, all, entry->uuid, name, view->time_ms);
    }
    head(out, "ferry_backup_due", "gauge",
         "Whether the machine has no successful backup in the current schedule interval.");
    for (size_t i = 0; i < repositories->count; i++)
        backup_records_visit_duties(all, &repositories->items[i], view, view->time_ms,
                                    metrics_text_put_duty, out);
}

// ---- Raft ----

static void put_member(FILE *out, const json_t *member)
{
    static const struct {
        const char *field, *name, *type, *help;
    } series[] = {
        {"term", "ferry_raft_term", "gauge", "Current Raft term on this member."},
        {"commit", "ferry_raft_commit_index", "gauge", "Last entry known to be committed."},
        {"applied", "ferry_raft_applied_index", "gauge", "Last entry applied by this member."},
        {"durable", "ferry_raft_durable_index", "gauge", "Last entry on this member's disk."},
        {"snapshot", "ferry_raft_snapshot_index", "gauge", "Last entry in this member's snapshot."},
        {"elections", "ferry_raft_elections_total", "counter", "Elections started by this member."},
        {"revision", "ferry_store_revision", "gauge", "Store revision on this member."},
        {"keys", "ferry_store_keys", "gauge", "Keys in the store."},
        {"bytes", "ferry_store_bytes", "gauge", "Memory used by the store's contents."},
        {"bytes_limit", "ferry_store_limit_bytes", "gauge",
         "Size above which the store accepts only deletions."},
        {"copied_at", "ferry_store_copied_timestamp_seconds", "gauge",
         "Time this member last sent a full copy for a backup, or 0 if none since startup."},
        {"log_segments", "ferry_wal_segments", "gauge",
         "Number of write-ahead log files on this member."},
    };
    const char *role = json_string_value(json_object_get(member, "role"));
    for (size_t i = 0; i < sizeof(series) / sizeof(series[0]); i++) {
        const json_t *value = json_object_get(member, series[i].field);
        if (json_is_integer(value))
            put_plain(out, series[i].name, series[i].type, series[i].help,
                      (uint64_t)json_integer_value(value));
    }
    put_plain(out, "ferry_raft_is_leader", "gauge", "Whether this member is the leader.",
              role && strcmp(role, "leader") == 0);
    put_plain(out, "ferry_raft_has_leader", "gauge", "Whether this member has a leader.",
              json_is_string(json_object_get(member, "leader")));
}

static void metrics_text_put_certificates(FILE *out, const struct metrics_own *own)
{
    const char *name = "ferry_certificate_end_timestamp_seconds";
    head(out, name, "gauge", "Expiration time of this host's certificates.");
    if (own->host_certificate_ends)
        put_one(out, name, "certificate", "host", own->host_certificate_ends);
    if (own->ca_certificate_ends)
        put_one(out, name, "certificate", "ca", own->ca_certificate_ends);
}

char *metrics_text(const struct metrics_own *own, const struct record_view *view,
                   const json_t *member)
{
    char *text = NULL;
    size_t length;
    FILE *out = open_memstream(&text, &length);
    if (!out)
        return NULL;
    head(out, "ferry_info", "gauge", "Always 1; the labels identify this ferryd.");
    fputs("ferry_info{", out);
    put_label(out, "host", own->host);
    fputc(',', out);
    put_label(out, "version", FERRY_VERSION);
    fputs("} 1\n", out);
    put_plain(out, "ferry_store_reachable", "gauge",
              "Whether the store responded. If not, host and machine metrics are omitted.",
              view != NULL);
    put_plain(out, "ferry_manager", "gauge", "Whether this host manages the cluster.",
              own->manages);
    put_plain(out, "ferry_machine_starts_total", "counter",
              "Machines started by this host's ferryd.", own->starts);
    head(out, "ferry_migrations_total", "counter",
         "Migrations completed or aborted by this host's ferryd.");
    put_one(out, "ferry_migrations_total", "result", "done", own->migrations_done);
    put_one(out, "ferry_migrations_total", "result", "aborted", own->migrations_aborted);
    metrics_text_put_certificates(out, own);
    put_plain(out, "ferry_clock_difference_seconds", "gauge",
              "This host's clock offset from the majority of hosts, or 0 if under a minute.",
              own->clock_difference);
    if (member)
        put_member(out, member);
    if (view) {
        put_hosts(out, view);
        put_states(out, view);
        put_machines(out, view);
        put_replica_states(out, view);
        put_replica_lags(out, view, own->runtime_dir);
        put_migrations(out, view);
    }
    if (own->verdicts)
        metrics_text_put_verdicts(out, own->verdicts);
    if (own->survey)
        metrics_text_put_survey(out, own->survey);
    if (view && own->backups)
        metrics_text_put_backups(out, own->backups, view);
    if (fclose(out) == 0)
        return text;
    free(text);
    return NULL;
}
