// The values of records, as JSON. The names of fields and of their values are those of the stored
// format. They stay as they are, so that different versions can share a store.
#include "base/text/message.h"
#include "base/text/name_list.h"
#include "base/text/phrases.h"
#include "cluster/records/records.h"

#include <jansson.h>
#include <stdlib.h>
#include <string.h>

static const char *const owner_stages[] = {"none", "assigned", "started", NULL};
static const char *const migration_stages[] = {"none", "reserved", "incoming", "switching",
                                               "done", "aborted",  NULL};
static const char *const desired_states[] = {"stopped", "running", NULL};
static const char *const restore_modes[] = {"start", "continue", "stop", NULL};
static const char *const guest_ends[] = {"unknown", "shutdown", "power-cut", "unasked", NULL};
static const char *const replica_states[] = {"behind", "current", "exact", "chosen", NULL};
static const char *const policies[] = {"always", "on-failure", "never", NULL};
static const char *const operation_states[] = {"running", "done", "failed", "cancelled", NULL};
static const char *const image_copy_states[] = {"preparing", "receiving", "complete", NULL};
static const char *const brakes[] = {"none", "outage", "many", "majority", NULL};
static const char *const balance_modes[] = {"propose", "auto", "off", NULL};
static const char *const failsafe_modes[] = {"never", "on", "off", NULL};

const char *owner_stage_name(enum owner_stage stage)
{
    return owner_stages[stage];
}

const char *migration_stage_name(enum migration_stage stage)
{
    return migration_stages[stage];
}

const char *migration_stage_describe(enum migration_stage stage)
{
    static const char *const texts[] = {
        [MIGRATION_NONE] = "",
        [MIGRATION_RESERVED] = "preparing the destination",
        [MIGRATION_INCOMING] = "the destination is ready",
        [MIGRATION_SWITCHING] = "transferring the machine",
        [MIGRATION_DONE] = "the destination is taking over",
        [MIGRATION_ABORTED] = "the machine remains on the source host",
    };
    return texts[stage];
}

void migration_abort(struct migration_record *migration, const char *reason)
{
    migration->stage = MIGRATION_ABORTED;
    message_format(migration->reason, sizeof(migration->reason), "%s", reason);
}

void migration_describe_failure(const struct migration_record *migration, char *text, size_t size)
{
    if (strncmp(migration->reason, PHRASE_REJECTED, strlen(PHRASE_REJECTED)) == 0)
        message_format(text, size, "host '%s' rejected the migration: %s", migration->target,
                       migration->reason + strlen(PHRASE_REJECTED));
    else
        message_format(text, size, "migration to '%s' failed: %s", migration->target,
                       migration->reason[0] ? migration->reason : "see the ferryd log on its host");
}

const char *replica_state_name(enum replica_state state)
{
    return replica_states[state];
}

const char *desired_state_name(enum desired_state state)
{
    return desired_states[state];
}

const char *cluster_restart_name(enum cluster_restart policy)
{
    return policies[policy];
}

const char *operation_state_name(enum operation_state state)
{
    return operation_states[state];
}

const char *balance_mode_name(enum balance_mode mode)
{
    return balance_modes[mode];
}

int balance_mode_parse(const char *text, enum balance_mode *mode)
{
    int found = name_list_find(balance_modes, text);
    if (found >= 0)
        *mode = (enum balance_mode)found;
    return found < 0 ? found : 0;
}

int cluster_restart_parse(const char *text, enum cluster_restart *policy)
{
    int found = name_list_find(policies, text);
    if (found >= 0)
        *policy = (enum cluster_restart)found;
    return found < 0 ? found : 0;
}

// ---- fields of values ----

enum field_kind { FIELD_TEXT, FIELD_NUMBER, FIELD_SMALL, FIELD_BOOL, FIELD_NAME };

struct field {
    const char *name;
    enum field_kind kind;
    size_t offset, size;
    bool optional;
    const char *const *names; // FIELD_NAME: an enum
};

// A type and a field name can't be in parentheses.
// NOLINTBEGIN(bugprone-macro-parentheses)
#define FIELD(what, type, member, how, may)                                                        \
    {.name = (what),                                                                               \
     .kind = (how),                                                                                \
     .offset = offsetof(struct type, member),                                                      \
     .size = sizeof(((struct type *)0)->member),                                                   \
     .optional = (may)}
#define CHOICE(what, type, member, list)                                                           \
    {.name = (what),                                                                               \
     .kind = FIELD_NAME,                                                                           \
     .offset = offsetof(struct type, member),                                                      \
     .size = sizeof(((struct type *)0)->member),                                                   \
     .names = (list)}
// NOLINTEND(bugprone-macro-parentheses)

static const struct field settings_fields[] = {
    FIELD("cluster", settings_record, cluster, FIELD_TEXT, false),
    FIELD("generation", settings_record, generation, FIELD_SMALL, false),
    FIELD("lease_ns", settings_record, lease_ns, FIELD_NUMBER, false),
    FIELD("deadline_ns", settings_record, deadline_ns, FIELD_NUMBER, false),
    FIELD("renew_ns", settings_record, renew_ns, FIELD_NUMBER, false),
    FIELD("stop_ns", settings_record, stop_ns, FIELD_NUMBER, false),
    FIELD("drift_ppm", settings_record, drift_ppm, FIELD_SMALL, false),
    FIELD("held", settings_record, held, FIELD_BOOL, true),
    FIELD("next_lease_ns", settings_record, next_lease_ns, FIELD_NUMBER, true),
    FIELD("next_deadline_ns", settings_record, next_deadline_ns, FIELD_NUMBER, true),
    FIELD("next_renew_ns", settings_record, next_renew_ns, FIELD_NUMBER, true),
    FIELD("unasked", settings_record, unasked, FIELD_TEXT, true),
    {"failsafe", FIELD_NAME, offsetof(struct settings_record, failsafe), sizeof(enum failsafe_mode),
     .optional = true, .names = failsafe_modes},
    FIELD("keep_room", settings_record, keep_spare_capacity, FIELD_BOOL, true),
    {"balance", FIELD_NAME, offsetof(struct settings_record, balance), sizeof(enum balance_mode),
     .optional = true, .names = balance_modes},
    FIELD("balance_after_ns", settings_record, balance_after_ns, FIELD_NUMBER, true),
    {0},
};

static const struct field manager_fields[] = {
    FIELD("host", manager_record, host, FIELD_TEXT, false),
    FIELD("instance", manager_record, instance, FIELD_TEXT, false),
    FIELD("count", manager_record, count, FIELD_NUMBER, true),
    FIELD("time_ms", manager_record, time_ms, FIELD_NUMBER, true),
    {"brake", FIELD_NAME, offsetof(struct manager_record, brake), sizeof(enum brake),
     .optional = true, .names = brakes},
    FIELD("brake_ms", manager_record, brake_ms, FIELD_SMALL, true),
    FIELD("overdue", manager_record, overdue, FIELD_SMALL, true),
    {0},
};

static const struct field host_fields[] = {
    FIELD("address", host_record, address, FIELD_TEXT, true),
    FIELD("version", host_record, version, FIELD_TEXT, true),
    FIELD("cpus", host_record, cpus, FIELD_SMALL, false),
    FIELD("memory", host_record, memory, FIELD_NUMBER, false),
    FIELD("draining", host_record, draining, FIELD_BOOL, true),
    FIELD("drain_incarnation", host_record, drain_incarnation, FIELD_NUMBER, true),
    FIELD("drain_revision", host_record, drain_revision, FIELD_NUMBER, true),
    FIELD("drain_forward_ns", host_record, drain_forward_ns, FIELD_NUMBER, true),
    FIELD("stop_incarnation", host_record, stop_incarnation, FIELD_NUMBER, true),
    FIELD("stops_with_cluster", host_record, stops_with_cluster, FIELD_BOOL, true),
    FIELD("stop_boot_id", host_record, stop_boot_id, FIELD_TEXT, true),
    FIELD("client", host_record, client, FIELD_BOOL, true),
    FIELD("certificate", host_record, certificate, FIELD_TEXT, true),
    FIELD("format", host_record, format, FIELD_SMALL, true),
    FIELD("problems", host_record, problems, FIELD_TEXT, true),
    FIELD("unattended", host_record, unattended, FIELD_BOOL, true),
    FIELD("stalled", host_record, stalled, FIELD_BOOL, true),
    FIELD("disk_full", host_record, disk_full, FIELD_BOOL, true),
    FIELD("silent", host_record, silent, FIELD_BOOL, true),
    FIELD("failed_pools", host_record, failed_pools, FIELD_TEXT, true),
    FIELD("heartbeat_key", host_record, heartbeat_key, FIELD_TEXT, true),
    FIELD("booted_after", host_record, booted_after, FIELD_NUMBER, true),
    {0},
};

static const struct field host_status_fields[] = {
    FIELD("incarnation", host_status_record, incarnation, FIELD_NUMBER, false),
    FIELD("identity", host_status_record, identity, FIELD_TEXT, false),
    FIELD("boot_id", host_status_record, boot_id, FIELD_TEXT, false),
    FIELD("lock_id", host_status_record, lock_id, FIELD_TEXT, true),
    FIELD("fenced", host_status_record, fenced, FIELD_BOOL, false),
    FIELD("revoked", host_status_record, revoked, FIELD_BOOL, true),
    FIELD("declared_dead", host_status_record, declared_dead, FIELD_BOOL, true),
    FIELD("unreported", host_status_record, unreported, FIELD_BOOL, true),
    FIELD("former", host_status_record, former, FIELD_TEXT, true),
    FIELD("awaited", host_status_record, awaited, FIELD_BOOL, true),
    FIELD("since", host_status_record, since, FIELD_NUMBER, true),
    FIELD("unfenced_since", host_status_record, unfenced_since, FIELD_NUMBER, true),
    FIELD("stopped_ms", host_status_record, stopped_ms, FIELD_NUMBER, true),
    FIELD("first", host_status_record, first, FIELD_NUMBER, true),
    {0},
};

static const struct field renewal_fields[] = {
    FIELD("incarnation", renewal_record, incarnation, FIELD_NUMBER, false),
    FIELD("count", renewal_record, count, FIELD_NUMBER, false),
    FIELD("time_ms", renewal_record, time_ms, FIELD_NUMBER, true),
    FIELD("common_ms", renewal_record, common_ms, FIELD_NUMBER, true),
    FIELD("seen", renewal_record, seen, FIELD_NUMBER, true),
    FIELD("start", renewal_record, start, FIELD_NUMBER, true),
    FIELD("settings_mod", renewal_record, settings_mod, FIELD_NUMBER, true),
    FIELD("unattended", renewal_record, unattended, FIELD_BOOL, true),
    FIELD("stalled", renewal_record, stalled, FIELD_BOOL, true),
    FIELD("disk_full", renewal_record, disk_full, FIELD_BOOL, true),
    FIELD("unreached", renewal_record, unreached, FIELD_TEXT, true),
    FIELD("previous", renewal_record, previous, FIELD_NUMBER, true),
    FIELD("confirms", renewal_record, confirms, FIELD_BOOL, true),
    {0},
};

static const struct field load_fields[] = {
    FIELD("time_ms", load_record, time_ms, FIELD_NUMBER, false),
    {0},
};

static const struct field overload_fields[] = {
    FIELD("time_ms", overload_record, time_ms, FIELD_NUMBER, true),
    {0},
};

static const struct field machine_fields[] = {
    FIELD("name", machine_record, name, FIELD_TEXT, false),
    FIELD("tenant", machine_record, tenant, FIELD_TEXT, true),
    CHOICE("wish", machine_record, desired, desired_states),
    CHOICE("restart", machine_record, restart, policies),
    FIELD("no_ha", machine_record, no_ha, FIELD_BOOL, true),
    FIELD("cpus", machine_record, cpus, FIELD_SMALL, false),
    FIELD("memory", machine_record, memory, FIELD_NUMBER, false),
    FIELD("wish_number", machine_record, desired_version, FIELD_NUMBER, false),
    FIELD("host", machine_record, host, FIELD_TEXT, true),
    FIELD("move_to", machine_record, migrate_to, FIELD_TEXT, true),
    FIELD("move_asked", machine_record, migrate_revision, FIELD_NUMBER, true),
    FIELD("move_downtime_ns", machine_record, migrate_with.downtime_ns, FIELD_NUMBER, true),
    FIELD("move_bandwidth", machine_record, migrate_with.bandwidth, FIELD_NUMBER, true),
    FIELD("move_cpu_kept", machine_record, migrate_with.cpu_kept, FIELD_SMALL, true),
    FIELD("move_no_snapshots", machine_record, migrate_with.no_snapshots, FIELD_BOOL, true),
    FIELD("move_reason", machine_record, migrate_reason, FIELD_TEXT, true),
    FIELD("balanced_ms", machine_record, balanced_ms, FIELD_NUMBER, true),
    FIELD("cancel", machine_record, cancel_migration, FIELD_TEXT, true),
    FIELD("restore", machine_record, restore, FIELD_TEXT, true),
    FIELD("restore_force", machine_record, restore_force, FIELD_BOOL, true),
    {"restore_mode", FIELD_NAME, offsetof(struct machine_record, restore_mode),
     sizeof(enum restore_mode), .optional = true, .names = restore_modes},
    FIELD("next_cpus", machine_record, next_cpus, FIELD_SMALL, true),
    FIELD("next_memory", machine_record, next_memory, FIELD_NUMBER, true),
    FIELD("shrink_cpus", machine_record, shrink_cpus, FIELD_SMALL, true),
    FIELD("shrink_memory", machine_record, shrink_memory, FIELD_NUMBER, true),
    FIELD("ticket", machine_record, ticket, FIELD_TEXT, true),
    FIELD("removed_snapshots", machine_record, removed_snapshots, FIELD_TEXT, true),
    {0},
};

static const struct field end_fields[] = {
    FIELD("requested", end_request, is_requested, FIELD_BOOL, false),
    FIELD("snapshot", end_request, snapshot, FIELD_TEXT, false),
    FIELD("host", end_request, host, FIELD_TEXT, false),
    FIELD("has_grace", end_request, has_grace, FIELD_BOOL, false),
    FIELD("has_default_grace", end_request, has_default_grace, FIELD_BOOL, false),
    FIELD("grace_ns", end_request, grace_ns, FIELD_NUMBER, false),
    {0},
};

// These two tables describe the object "replica", which only the records of replicated machines
// have.
static const struct field replication_fields[] = {
    FIELD("host", machine_record, replica, FIELD_TEXT, false),
    FIELD("max_loss_ns", machine_record, max_loss_ns, FIELD_NUMBER, false),
    {0},
};

static const struct field replica_fields[] = {
    FIELD("host", replica_record, host, FIELD_TEXT, false),
    CHOICE("state", replica_record, state, replica_states),
    FIELD("max_loss_ns", replica_record, max_loss_ns, FIELD_NUMBER, false),
    FIELD("chosen_version", replica_record, chosen_version, FIELD_NUMBER, false),
    FIELD("holder_incarnation", replica_record, holder_incarnation, FIELD_NUMBER, false),
    FIELD("new", replica_record, is_new, FIELD_BOOL, true),
    FIELD("was_exact", replica_record, was_exact, FIELD_BOOL, false),
    FIELD("reason", replica_record, reason, FIELD_TEXT, false),
    FIELD("failover_epoch", replica_record, failover.epoch, FIELD_NUMBER, false),
    FIELD("failover_ms", replica_record, failover.time_ms, FIELD_NUMBER, false),
    FIELD("exact_epoch", replica_record, failover.exact_epoch, FIELD_NUMBER, false),
    FIELD("snapshot_host", replica_record, failover.snapshot_host, FIELD_TEXT, true),
    {0},
};

static const struct field migration_fields[] = {
    CHOICE("stage", migration_record, stage, migration_stages),
    FIELD("id", migration_record, id, FIELD_TEXT, false),
    FIELD("target", migration_record, target, FIELD_TEXT, false),
    FIELD("target_incarnation", migration_record, target_incarnation, FIELD_NUMBER, false),
    FIELD("source", migration_record, source, FIELD_TEXT, true),
    FIELD("source_incarnation", migration_record, source_incarnation, FIELD_NUMBER, true),
    FIELD("address", migration_record, address, FIELD_TEXT, true),
    FIELD("token", migration_record, token, FIELD_TEXT, true),
    FIELD("tries", migration_record, tries, FIELD_SMALL, true),
    FIELD("reason", migration_record, reason, FIELD_TEXT, true),
    FIELD("place", migration_record, pid_ns, FIELD_TEXT, true),
    FIELD("copies", migration_record, copies, FIELD_BOOL, true),
    FIELD("awaits_source", migration_record, awaits_source, FIELD_BOOL, true),
    FIELD("ticket", migration_record, ticket, FIELD_TEXT, true),
    FIELD("failed_targets", migration_record, failed_targets, FIELD_TEXT, true),
    {0},
};

static const struct field owner_fields[] = {
    CHOICE("stage", owner_record, stage, owner_stages),
    FIELD("host", owner_record, host, FIELD_TEXT, false),
    FIELD("incarnation", owner_record, incarnation, FIELD_NUMBER, false),
    FIELD("epoch", owner_record, epoch, FIELD_NUMBER, false),
    FIELD("kept_epoch", owner_record, kept_epoch, FIELD_NUMBER, true),
    FIELD("unbounded", owner_record, unbounded, FIELD_BOOL, true),
    FIELD("ran", owner_record, ran, FIELD_BOOL, true),
    FIELD("new_disks", owner_record, new_disks, FIELD_SMALL, true),
    FIELD("home", owner_record, home, FIELD_TEXT, true),
    FIELD("stopped_with_cluster", owner_record, stopped_with_cluster, FIELD_BOOL, true),
    {"last_end", FIELD_NAME, offsetof(struct owner_record, last_end), sizeof(enum guest_end),
     .optional = true, .names = guest_ends},
    FIELD("offline", owner_record, offline, FIELD_BOOL, true),
    FIELD("holder", owner_record, holder.host, FIELD_TEXT, true),
    FIELD("holder_identity", owner_record, holder.identity, FIELD_TEXT, true),
    FIELD("restore_has_booted", owner_record, restore_has_booted, FIELD_BOOL, true),
    FIELD("copied", owner_record, copied, FIELD_BOOL, true),
    FIELD("restored", owner_record, restored, FIELD_BOOL, true),
    FIELD("place", owner_record, pid_ns, FIELD_TEXT, true),
    FIELD("unseen", owner_record, unseen, FIELD_BOOL, true),
    FIELD("failed_hosts", owner_record, failed_hosts, FIELD_TEXT, true),
    FIELD("fails_everywhere", owner_record, fails_everywhere, FIELD_BOOL, true),
    {0},
};

static const struct field usage_fields[] = {
    FIELD("since_ms", usage, since_ms, FIELD_NUMBER, false),
    FIELD("stopped_ms", usage, stopped_ms, FIELD_NUMBER, false),
    FIELD("epoch", usage, epoch, FIELD_NUMBER, false),
    FIELD("cpus", usage, cpus, FIELD_SMALL, false),
    FIELD("memory_mib", usage, memory_mib, FIELD_NUMBER, false),
    FIELD("disk_mib", usage, disk_mib, FIELD_NUMBER, false),
    FIELD("disks", usage, disks, FIELD_TEXT, true),
    {0},
};

static const struct field usage_record_fields[] = {
    FIELD("name", usage_record, name, FIELD_TEXT, false),
    FIELD("tenant", usage_record, tenant, FIELD_TEXT, true),
    FIELD("host", usage_record, host, FIELD_TEXT, false),
    FIELD("end_ms", usage_record, end_ms, FIELD_NUMBER, false),
    {0},
};

static const struct field usage_month_fields[] = {
    FIELD("name", usage_month_record, name, FIELD_TEXT, false),
    FIELD("tenant", usage_month_record, tenant, FIELD_TEXT, true),
    FIELD("machine", usage_month_record, machine, FIELD_NUMBER, false),
    FIELD("cpus", usage_month_record, cpus, FIELD_NUMBER, false),
    FIELD("memory", usage_month_record, memory, FIELD_NUMBER, false),
    FIELD("disk", usage_month_record, disk, FIELD_NUMBER, false),
    {0},
};

static const struct field state_fields[] = {
    FIELD("state", state_record, state, FIELD_TEXT, false),
    FIELD("host", state_record, host, FIELD_TEXT, true),
    FIELD("reason", state_record, reason, FIELD_TEXT, true),
    FIELD("since_ms", state_record, since_ms, FIELD_NUMBER, true),
    FIELD("restarts", state_record, restarts, FIELD_SMALL, true),
    FIELD("blocked", state_record, is_blocked, FIELD_BOOL, true),
    FIELD("given_up", state_record, given_up_version, FIELD_NUMBER, true),
    FIELD("keeps_deleted_disk", state_record, keeps_deleted_disk, FIELD_BOOL, true),
    {0},
};

static const struct field verdict_fields[] = {
    FIELD("kind", verdict_record, kind, FIELD_TEXT, false),
    FIELD("name", verdict_record, name, FIELD_TEXT, false),
    FIELD("verdict", verdict_record, verdict, FIELD_TEXT, false),
    FIELD("reason", verdict_record, reason, FIELD_TEXT, true),
    {0},
};

static const struct field uuid_fields[] = {
    FIELD("uuid", uuid_record, uuid, FIELD_TEXT, false),
    {0},
};

static const struct field operation_fields[] = {
    FIELD("uuid", operation_record, uuid, FIELD_TEXT, false),
    FIELD("method", operation_record, method, FIELD_TEXT, true),
    FIELD("name", operation_record, name, FIELD_TEXT, true),
    FIELD("host", operation_record, host, FIELD_TEXT, true),
    FIELD("before", operation_record, before, FIELD_TEXT, true),
    FIELD("desired_version", operation_record, desired_version, FIELD_NUMBER, true),
    FIELD("machines", operation_record, machines, FIELD_SMALL, true),
    FIELD("had_guest", operation_record, had_guest, FIELD_BOOL, true),
    FIELD("power_cut", operation_record, has_cut_power, FIELD_BOOL, true),
    {"state", FIELD_NAME, offsetof(struct operation_record, state), sizeof(enum operation_state),
     .optional = true, .names = operation_states},
    FIELD("begun_ms", operation_record, begun_ms, FIELD_NUMBER, true),
    FIELD("ended_ms", operation_record, finished_ms, FIELD_NUMBER, true),
    FIELD("reason", operation_record, reason, FIELD_TEXT, true),
    {0},
};

static const struct field tombstone_fields[] = {
    FIELD("epoch", tombstone_record, epoch, FIELD_NUMBER, false),
    FIELD("name", tombstone_record, name, FIELD_TEXT, false),
    FIELD("tenant", tombstone_record, tenant, FIELD_TEXT, true),
    FIELD("reason", tombstone_record, reason, FIELD_TEXT, true),
    FIELD("files", tombstone_record, files, FIELD_TEXT, true),
    FIELD("volumes", tombstone_record, volumes, FIELD_TEXT, true),
    FIELD("failover_epoch", tombstone_record, failover.epoch, FIELD_NUMBER, true),
    FIELD("failover_ms", tombstone_record, failover.time_ms, FIELD_NUMBER, true),
    FIELD("exact_epoch", tombstone_record, failover.exact_epoch, FIELD_NUMBER, true),
    {0},
};

static const struct field refused_fields[] = {
    FIELD("host", refused_record, host, FIELD_TEXT, false),
    FIELD("member", refused_record, member, FIELD_TEXT, true),
    {0},
};

static const struct field host_copy_fields[] = {
    FIELD("address", host_copy_record, address, FIELD_TEXT, true),
    FIELD("time_ms", host_copy_record, time_ms, FIELD_NUMBER, false),
    {0},
};

static const struct field image_fields[] = {
    FIELD("name", cluster_image_record, name, FIELD_TEXT, false),
    FIELD("checksum", cluster_image_record, checksum, FIELD_TEXT, false),
    FIELD("distribution", cluster_image_record, distribution, FIELD_TEXT, false),
    FIELD("user", cluster_image_record, user, FIELD_TEXT, false),
    FIELD("firmware", cluster_image_record, firmware, FIELD_TEXT, false),
    FIELD("size", cluster_image_record, size, FIELD_NUMBER, false),
    FIELD("list", cluster_image_record, list, FIELD_TEXT, false),
    FIELD("pieces", cluster_image_record, pieces, FIELD_SMALL, false),
    {0},
};

static const struct field image_copy_fields[] = {
    CHOICE("state", image_copy_record, state, image_copy_states),
    FIELD("address", image_copy_record, address, FIELD_TEXT, false),
    FIELD("name", image_copy_record, name, FIELD_TEXT, true),
    FIELD("dropped", image_copy_record, dropped, FIELD_TEXT, true),
    {0},
};

static const struct field image_job_fields[] = {
    FIELD("reason", image_job_record, reason, FIELD_TEXT, true),
    {0},
};

static const struct field tenant_fields[] = {
    FIELD("changes", tenant_record, changes, FIELD_NUMBER, true),
    {0},
};

static const struct field network_fields[] = {
    FIELD("id", network_record, id, FIELD_SMALL, false),
    FIELD("tenant", network_record, tenant, FIELD_TEXT, true),
    FIELD("subnet", network_record, subnet, FIELD_TEXT, true),
    FIELD("nat", network_record, nat, FIELD_BOOL, true),
    FIELD("encrypted", network_record, encrypted, FIELD_BOOL, true),
    FIELD("uplink", network_record, uplink, FIELD_TEXT, true),
    FIELD("vlan", network_record, vlan, FIELD_SMALL, true),
    FIELD("mtu", network_record, mtu, FIELD_SMALL, false),
    FIELD("check_ms", network_record, check_ms, FIELD_NUMBER, true),
    {0},
};

static const struct field repository_fields[] = {
    FIELD("location", repository_record, location, FIELD_TEXT, false),
    FIELD("tenant", repository_record, tenant, FIELD_TEXT, false),
    FIELD("secrets_id", repository_record, secrets_id, FIELD_TEXT, false),
    {0},
};

static const struct field schedule_fields[] = {
    FIELD("every_ms", schedule_record, every_ms, FIELD_NUMBER, false),
    FIELD("offset_ms", schedule_record, offset_ms, FIELD_NUMBER, false),
    FIELD("zone", schedule_record, zone, FIELD_TEXT, false),
    FIELD("keep", schedule_record, keep, FIELD_TEXT, false),
    FIELD("slows_guest", schedule_record, slows_guest, FIELD_BOOL, false),
    {0},
};

static const struct field backup_fields[] = {
    FIELD("job", backup_record, job, FIELD_TEXT, false),
    FIELD("host", backup_record, host, FIELD_TEXT, false),
    FIELD("repository", backup_record, repository, FIELD_TEXT, false),
    FIELD("begun_ms", backup_record, begun_ms, FIELD_NUMBER, false),
    FIELD("failure", backup_record, failure, FIELD_TEXT, false),
    FIELD("deleted_epoch", backup_record, deleted_epoch, FIELD_NUMBER, false),
    FIELD("deleted_ms", backup_record, deleted_ms, FIELD_NUMBER, false),
    FIELD("deleted_tenant", backup_record, deleted_tenant, FIELD_TEXT, true),
    FIELD("restores", backup_record, restores, FIELD_NUMBER, false),
    FIELD("restored_ms", backup_record, restored_ms, FIELD_NUMBER, false),
    {0},
};

static const struct field no_fields[] = {{0}};

static const struct field token_fields[] = {
    FIELD("name", token_record, name, FIELD_TEXT, false),
    FIELD("role", token_record, role, FIELD_TEXT, false),
    FIELD("tenant", token_record, tenant, FIELD_TEXT, false),
    FIELD("digest", token_record, digest, FIELD_TEXT, false),
    FIELD("made", token_record, made, FIELD_NUMBER, false),
    FIELD("ends", token_record, ends, FIELD_NUMBER, false),
    {0},
};

static const struct field audit_fields[] = {
    FIELD("who", audit_record, who, FIELD_TEXT, false),
    FIELD("origin", audit_record, peer_address, FIELD_TEXT, false),
    FIELD("tenant", audit_record, tenant, FIELD_TEXT, false),
    FIELD("host", audit_record, host, FIELD_TEXT, false),
    FIELD("method", audit_record, method, FIELD_TEXT, false),
    FIELD("target", audit_record, target, FIELD_TEXT, false),
    FIELD("result", audit_record, result, FIELD_TEXT, false),
    FIELD("reason", audit_record, reason, FIELD_TEXT, true),
    FIELD("begun_ms", audit_record, begun_ms, FIELD_NUMBER, false),
    {0},
};

static const struct field cleanup_host_fields[] = {
    FIELD("host", cleanup_host, host, FIELD_TEXT, false),
    FIELD("incarnation", cleanup_host, incarnation, FIELD_NUMBER, false),
    {0},
};

static const struct field *const kind_fields[RECORD_KINDS] = {
    [RECORD_SETTINGS] = settings_fields,
    [RECORD_MANAGER] = manager_fields,
    [RECORD_HOST] = host_fields,
    [RECORD_HOST_STATUS] = host_status_fields,
    [RECORD_RENEWAL] = renewal_fields,
    [RECORD_MACHINE] = machine_fields,
    [RECORD_OWNER] = owner_fields,
    [RECORD_STATE] = state_fields,
    [RECORD_NAME] = uuid_fields,
    [RECORD_TOMBSTONE] = tombstone_fields,
    [RECORD_OPERATION] = operation_fields,
    [RECORD_REFUSED] = refused_fields,
    [RECORD_USAGE] = usage_record_fields,
    [RECORD_USAGE_MONTH] = usage_month_fields,
    [RECORD_TENANT] = tenant_fields,
    [RECORD_NETWORK] = network_fields,
    [RECORD_ADDRESSING] = no_fields,
    [RECORD_TOKEN] = token_fields,
    [RECORD_AUDIT] = audit_fields,
    [RECORD_REFUSAL] = audit_fields,
    [RECORD_HOST_COPY] = host_copy_fields,
    [RECORD_IMAGE] = image_fields,
    [RECORD_IMAGE_COPY] = image_copy_fields,
    [RECORD_IMAGE_JOB] = image_job_fields,
    [RECORD_REPOSITORY] = repository_fields,
    [RECORD_SCHEDULE] = schedule_fields,
    [RECORD_BACKUP] = backup_fields,
    [RECORD_LOAD] = load_fields,
    [RECORD_OVERLOAD] = overload_fields,
    [RECORD_ADMISSION] = no_fields,
    [RECORD_VERDICT] = verdict_fields,
};

// Reads an enum field. All these enums have the size of an int.
static int get_enum(const void *at)
{
    int value;
    memcpy(&value, at, sizeof(value));
    return value;
}

// JSON has only valid UTF-8. A message can be cut within a character, or name a file in another
// encoding.
static json_t *encode_text(const char *text)
{
    json_t *json = json_string(text);
    char *ascii = json ? NULL : strdup(text);
    for (char *at = ascii; at && *at; at++)
        if (*at & 0x80)
            *at = '?';
    if (ascii)
        json = json_string(ascii);
    free(ascii);
    return json;
}

static json_t *encode_field(const struct field *field, const void *at)
{
    switch (field->kind) {
    case FIELD_TEXT:
        return encode_text(at);
    case FIELD_NUMBER:
        return json_integer((json_int_t) * (const uint64_t *)at);
    case FIELD_SMALL:
        return json_integer(*(const uint32_t *)at);
    case FIELD_BOOL:
        return json_boolean(*(const bool *)at);
    case FIELD_NAME:
        return json_string(field->names[get_enum(at)]);
    }
    return NULL;
}

static json_t *encode_fields(const struct field *fields, const void *base)
{
    json_auto_t *object = json_object();
    for (const struct field *field = fields; field->name; field++) {
        json_t *value = encode_field(field, (const char *)base + field->offset);
        if (!object || json_object_set_new(object, field->name, value) != 0)
            return NULL;
    }
    return json_incref(object);
}

static int invalid_field(const struct field *field, struct error *err)
{
    return error_set(err, EBADMSG, "missing or invalid field '%s'", field->name);
}

static int decode_text(const struct field *field, const char *text, char *at, struct error *err)
{
    if (!text || strlen(text) >= field->size)
        return invalid_field(field, err);
    memcpy(at, text, strlen(text) + 1);
    return 0;
}

static int decode_field(const struct field *field, const json_t *value, void *at, struct error *err)
{
    json_int_t number = json_integer_value(value);
    int found;
    switch (field->kind) {
    case FIELD_TEXT:
        return decode_text(field, json_string_value(value), at, err);
    case FIELD_NUMBER:
        if (!json_is_integer(value) || number < 0)
            return invalid_field(field, err);
        *(uint64_t *)at = (uint64_t)number;
        return 0;
    case FIELD_SMALL:
        if (!json_is_integer(value) || number < 0 || number > UINT32_MAX)
            return invalid_field(field, err);
        *(uint32_t *)at = (uint32_t)number;
        return 0;
    case FIELD_BOOL:
        if (!json_is_boolean(value))
            return invalid_field(field, err);
        *(bool *)at = json_is_true(value);
        return 0;
    case FIELD_NAME:
        found = json_is_string(value) ? name_list_find(field->names, json_string_value(value)) : -1;
        if (found < 0)
            return invalid_field(field, err);
        memcpy(at, &found, sizeof(found));
        return 0;
    }
    return invalid_field(field, err);
}

static int decode_fields(const struct field *fields, const json_t *object, void *base,
                         struct error *err)
{
    // NOLINTNEXTLINE(clang-analyzer-core.NullDereference): each kind of record has fields
    for (const struct field *field = fields; field->name; field++) {
        const json_t *value = json_object_get(object, field->name);
        if (!value && field->optional)
            continue;
        int r = decode_field(field, value, (char *)base + field->offset, err);
        if (r)
            return r;
    }
    return 0;
}

// ---- values ----

// Fields that are JSON objects. A value owns their text.
static const struct owned {
    enum record_kind kind;
    const char *field;
    size_t offset; // of the char * in the value
} owned_texts[] = {
    {RECORD_HOST, "facts", offsetof(union record_value, host.facts)},
    {RECORD_HOST, "storage", offsetof(union record_value, host.storage)},
    {RECORD_MACHINE, "description", offsetof(union record_value, machine.config_text)},
    {RECORD_MACHINE, "placement", offsetof(union record_value, machine.placement)},
    {RECORD_MACHINE, "next", offsetof(union record_value, machine.next)},
    {RECORD_MACHINE, "origins", offsetof(union record_value, machine.path_policy)},
    {RECORD_MACHINE, "addresses", offsetof(union record_value, machine.addresses)},
    {RECORD_LOAD, "report", offsetof(union record_value, load.report)},
    {RECORD_TENANT, "limits", offsetof(union record_value, tenant.limits)},
    {RECORD_OPERATION, "result", offsetof(union record_value, operation.result)},
    {RECORD_IMAGE_JOB, "version", offsetof(union record_value, image_job.version)},
    {RECORD_BACKUP, "ended", offsetof(union record_value, backup.finished)},
    {RECORD_BACKUP, "histories", offsetof(union record_value, backup.histories)},
};
enum { OWNED_TEXTS = sizeof(owned_texts) / sizeof(owned_texts[0]) };

static char **owned_text(const struct owned *owned, const void *value)
{
    return (char **)((char *)value + owned->offset);
}

static struct disk_record *disks_of(enum record_kind kind, union record_value *value)
{
    return kind == RECORD_OWNER       ? &value->owner.disks
           : kind == RECORD_TOMBSTONE ? &value->tombstone.disks
                                      : NULL;
}

static struct usage *usage_of(enum record_kind kind, union record_value *value)
{
    return kind == RECORD_OWNER   ? &value->owner.usage
           : kind == RECORD_USAGE ? &value->usage.usage
                                  : NULL;
}

static struct cleanup_hosts *cleanup_of(enum record_kind kind, union record_value *value)
{
    return kind == RECORD_OWNER       ? &value->owner.pending_cleanup
           : kind == RECORD_TOMBSTONE ? &value->tombstone.pending_cleanup
                                      : NULL;
}

static int encode_cleanup(const struct cleanup_hosts *left, json_t *object)
{
    if (!left || !left->count)
        return 0;
    json_auto_t *array = json_array();
    int r = 0;
    for (unsigned i = 0; i < left->count && !r; i++)
        r = json_array_append_new(array, encode_fields(cleanup_host_fields, &left->hosts[i]));
    return r ? r : json_object_set(object, "left", array);
}

static int decode_cleanup(struct cleanup_hosts *left, const json_t *object, struct error *err)
{
    const json_t *array = json_object_get(object, "left"), *one;
    size_t i;
    if (!left || !array)
        return 0;
    if (!json_is_array(array) || json_array_size(array) > CLEANUP_HOSTS_LIMIT)
        return error_set(err, EBADMSG, "invalid field 'left'");
    json_array_foreach (array, i, one) {
        int r = decode_fields(cleanup_host_fields, one, &left->hosts[i], err);
        if (r)
            return r;
        left->count++;
    }
    return 0;
}

// Adds what the tables of fields can't describe: the migration, lists, and owned texts.
static int encode_rest(enum record_kind kind, const union record_value *value, json_t *object)
{
    int r = 0;
    if (kind == RECORD_OWNER && value->owner.migration.stage != MIGRATION_NONE)
        r = json_object_set_new(object, "migration",
                                encode_fields(migration_fields, &value->owner.migration));
    if (kind == RECORD_MACHINE && (value->machine.end.is_requested || value->machine.end.has_grace))
        r = json_object_set_new(object, "end", encode_fields(end_fields, &value->machine.end));
    if (!r && kind == RECORD_MACHINE && value->machine.replica[0])
        r = json_object_set_new(object, "replica", encode_fields(replication_fields, value));
    if (!r && kind == RECORD_OWNER &&
        (value->owner.replica.host[0] || value->owner.replica.reason[0] ||
         value->owner.replica.is_new || value->owner.replica.failover.epoch))
        r = json_object_set_new(object, "replica",
                                encode_fields(replica_fields, &value->owner.replica));
    const struct disk_record *disks = disks_of(kind, (union record_value *)(uintptr_t)value);
    if (!r && disks && !disk_record_is_empty(disks))
        r = json_object_set_new(object, "disks", disk_record_to_json(disks));
    if (!r)
        r = encode_cleanup(cleanup_of(kind, (union record_value *)(uintptr_t)value), object);
    const struct usage *usage = usage_of(kind, (union record_value *)(uintptr_t)value);
    if (!r && usage && usage->since_ms)
        r = json_object_set_new(object, "usage", encode_fields(usage_fields, usage));
    for (int i = 0; i < OWNED_TEXTS && !r; i++) {
        const char *text = owned_texts[i].kind == kind ? *owned_text(&owned_texts[i], value) : NULL;
        if (text)
            r = json_object_set_new(object, owned_texts[i].field, json_loads(text, 0, NULL));
    }
    return r;
}

static int decode_rest(enum record_kind kind, const json_t *object, union record_value *value,
                       struct error *err)
{
    int r = decode_cleanup(cleanup_of(kind, value), object, err);
    const json_t *part = json_object_get(object, "migration");
    if (!r && kind == RECORD_OWNER && part)
        r = decode_fields(migration_fields, part, &value->owner.migration, err);
    part = json_object_get(object, "end");
    if (!r && kind == RECORD_MACHINE && part)
        r = decode_fields(end_fields, part, &value->machine.end, err);
    part = json_object_get(object, "replica");
    if (!r && kind == RECORD_MACHINE && part)
        r = decode_fields(replication_fields, part, value, err);
    if (!r && kind == RECORD_OWNER && part)
        r = decode_fields(replica_fields, part, &value->owner.replica, err);
    if (disks_of(kind, value))
        disk_record_from_json(disks_of(kind, value), json_object_get(object, "disks"));
    part = json_object_get(object, "usage");
    struct usage *usage = usage_of(kind, value);
    if (!r && usage && part)
        r = decode_fields(usage_fields, part, usage, err);
    if (r)
        return r;
    for (int i = 0; i < OWNED_TEXTS; i++) {
        part = owned_texts[i].kind == kind ? json_object_get(object, owned_texts[i].field) : NULL;
        if (!part)
            continue;
        char **text = owned_text(&owned_texts[i], value);
        *text = json_dumps(part, JSON_COMPACT | JSON_SORT_KEYS);
        if (!*text) {
            record_free(kind, value);
            return error_set(err, EBADMSG, "cannot read '%s'", owned_texts[i].field);
        }
    }
    return 0;
}

int record_copy_texts(enum record_kind kind, void *value)
{
    bool complete = true;
    for (int i = 0; i < OWNED_TEXTS; i++) {
        char **text = owned_texts[i].kind == kind ? owned_text(&owned_texts[i], value) : NULL;
        if (!text || !*text)
            continue;
        *text = strdup(*text);
        complete = complete && *text;
    }
    if (complete)
        return 0;
    record_free(kind, value);
    return -ENOMEM;
}

int record_copy(enum record_kind kind, const union record_value *from, union record_value *to)
{
    *to = *from;
    return record_copy_texts(kind, to);
}

static int newest_format(enum record_kind kind)
{
    return kind == RECORD_SETTINGS    ? FORMAT_FAILSAFE
           : kind == RECORD_MACHINE   ? FORMAT_REPLICAS
           : kind == RECORD_TOMBSTONE ? FORMAT_TENANT
           : kind == RECORD_OWNER     ? FORMAT_REPLICAS
                                      : FORMAT_VERSION;
}

static int format_of(enum record_kind kind, const union record_value *value)
{
    if ((kind == RECORD_MACHINE && value->machine.replica[0]) ||
        (kind == RECORD_OWNER && value->owner.replica.host[0]))
        return FORMAT_REPLICAS;
    if (kind == RECORD_MACHINE && (value->machine.end.is_requested || value->machine.restore_mode))
        return FORMAT_RESTARTS;
    if (kind == RECORD_MACHINE && value->machine.addresses)
        return FORMAT_NETWORKS;
    if ((kind == RECORD_MACHINE && value->machine.tenant[0]) ||
        (kind == RECORD_TOMBSTONE && value->tombstone.tenant[0]))
        return FORMAT_TENANT;
    if (kind == RECORD_SETTINGS && value->settings.failsafe != FAILSAFE_NEVER)
        return FORMAT_FAILSAFE;
    bool unbounded = (kind == RECORD_OWNER && value->owner.unbounded) ||
                     (kind == RECORD_MACHINE && value->machine.no_ha);
    return unbounded ? FORMAT_UNBOUNDED : FORMAT_VERSION;
}

char *record_encode(enum record_kind kind, const union record_value *value, uint64_t written_ms)
{
    json_auto_t *object = encode_fields(kind_fields[kind], value);
    if (!object)
        return NULL;
    char *text = NULL;
    // Renewals are most of what an idle cluster writes, so they omit redundant fields.
    if (kind == RECORD_RENEWAL && !value->renewal.common_ms)
        json_object_del(object, "common_ms");
    if (kind == RECORD_RENEWAL && !value->renewal.unattended)
        json_object_del(object, "unattended");
    if (kind == RECORD_RENEWAL && !value->renewal.stalled)
        json_object_del(object, "stalled");
    if (kind == RECORD_RENEWAL && !value->renewal.disk_full)
        json_object_del(object, "disk_full");
    if (kind == RECORD_RENEWAL && !value->renewal.unreached[0])
        json_object_del(object, "unreached");
    if (kind == RECORD_RENEWAL && !value->renewal.previous)
        json_object_del(object, "previous");
    if (kind == RECORD_RENEWAL && !value->renewal.confirms)
        json_object_del(object, "confirms");
    if (written_ms && kind != RECORD_RENEWAL)
        json_object_set_new(object, "written_ms", json_integer((json_int_t)written_ms));
    if (json_object_set_new(object, "v", json_integer(format_of(kind, value))) == 0 &&
        encode_rest(kind, value, object) == 0)
        text = json_dumps(object, JSON_COMPACT | JSON_SORT_KEYS);
    return text;
}

uint64_t record_written_ms(struct store_bytes bytes)
{
    json_auto_t *object =
        bytes.length ? json_loadb((const char *)bytes.data, bytes.length, 0, NULL) : NULL;
    json_int_t time = json_integer_value(json_object_get(object, "written_ms"));
    return time > 0 ? (uint64_t)time : 0;
}

int record_decode(enum record_kind kind, struct store_bytes bytes, union record_value *value,
                  struct error *err)
{
    json_error_t why;
    memset(value, 0, sizeof(*value));
    json_auto_t *object = json_loadb(bytes.length ? (const char *)bytes.data : "", bytes.length,
                                     JSON_REJECT_DUPLICATES, &why);
    if (!json_is_object(object))
        return error_set(err, EBADMSG, "not a JSON object");
    int r = 0;
    const json_t *version = json_object_get(object, "v");
    if (!json_is_integer(version) || json_integer_value(version) < FORMAT_VERSION ||
        json_integer_value(version) > newest_format(kind))
        r = error_set(err, EPROTONOSUPPORT,
                      "unsupported record format. Upgrade ferry on this host");
    if (!r)
        r = decode_fields(kind_fields[kind], object, value, err);
    if (!r)
        r = decode_rest(kind, object, value, err);
    return r;
}

void record_free(enum record_kind kind, void *value)
{
    for (int i = 0; i < OWNED_TEXTS; i++) {
        if (owned_texts[i].kind != kind)
            continue;
        free(*owned_text(&owned_texts[i], value));
        *owned_text(&owned_texts[i], value) = NULL;
    }
}
