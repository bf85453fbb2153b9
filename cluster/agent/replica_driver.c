#include "cluster/agent/replica_driver.h"

#include <stdio.h>
#include <sys/param.h>

#include "base/json_fields.h"
#include "base/log.h"
#include "base/net/host_port.h"
#include "base/text/message.h"
#include "cluster/records/networks.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/replicas.h"
#include "cluster/records/storage_proofs.h"
#include "cluster/worker/replica/replica_job.h"

#define LONGEST_INTERVAL_NS (4 * NSEC_PER_SEC)    // between updates
#define BEHIND_POLL_NS      (500 * NSEC_PER_MSEC) // while a replica is catching up

static void replica_driver_add_tls(const struct local_machines *local, json_t *job)
{
    if (local->ca)
        json_object_update_new(job, json_pack("{s:s, s:s, s:s}", "certificate", local->certificate,
                                              "key_file", local->key, "ca", local->ca));
}

// ---- which jobs a machine needs ----

// Updates wait until the record knows the disks that the process has claimed, and during
// migrations.
static bool replica_driver_is_steady(const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    return entry->machine.replica[0] && owner->replica.host[0] && !entry->tombstone.mod &&
           !owner->restored && !owner->offline && !migration_is_under_way(owner) &&
           owner->migration.stage != MIGRATION_DONE;
}

static bool replica_driver_sends(const struct agent_driver *driver, const struct agent_self *self,
                                 const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    if (strcmp(owner->holder.host, driver->host) != 0 ||
        strcmp(owner->replica.host, driver->host) == 0)
        return false;
    if (owner->stage != OWNER_STARTED)
        return agent_replica_needs_last_update(&driver->view, entry);
    return strcmp(owner->host, driver->host) == 0 && owner->disks.epoch == owner->epoch &&
           !owner->new_disks && (owner->incarnation == self->incarnation || owner->unbounded);
}

static bool replica_driver_receives(const struct agent_driver *driver,
                                    const struct agent_slot *slot,
                                    const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const struct preparation *cleanup = &slot->workers[WORKER_TIDIES];
    if (cleanup->process.pid && cleanup->had_proof) // an earlier replica is still being deleted
        return false;
    return strcmp(owner->replica.host, driver->host) == 0 &&
           strcmp(owner->holder.host, driver->host) != 0 &&
           strcmp(owner->host, driver->host) != 0 && slot->report.view.process == LOCAL_NONE;
}

// ---- jobs ----

// Adds what only the sender needs. All of it is part of the job's key.
static json_t *replica_driver_describe_target(const struct agent_driver *driver,
                                              const struct machine_entry *entry,
                                              const struct host_entry *host)
{
    json_auto_t *facts = networks_facts_of(host);
    const struct owner_record *owner = &entry->owner;
    struct host_port address = {0};
    host_port_parse(host->host.address, &address);
    json_t *target = json_from_fields((struct json_field[]){
        {"replica", json_string(owner->replica.host)},
        {"address", json_string(address.host)},
        {"port", json_sprintf("%.0u", (unsigned)json_field_number(facts, "replica_port"))},
        {"interval_ns", json_integer(MIN(entry->machine.max_loss_ns / 6, LONGEST_INTERVAL_NS))},
        {"owner_epoch", json_integer(owner->epoch)}, // a stopped machine's disks may be restored
        {0}});
    if (owner->stage == OWNER_STARTED)
        json_object_set_new(target, "lease",
                            json_pack("{s:s, s:I, s:s}", "uuid", entry->uuid, "epoch",
                                      (json_int_t)owner->epoch, "boot_id", driver->local.boot_id));
    return target;
}

static int replica_driver_assign(struct agent_driver *driver, const struct machine_entry *entry,
                                 bool sends, const char *name, struct error *err)
{
    const struct owner_record *owner = &entry->owner;
    const char *text = entry->machine.config_text;
    const struct host_entry *peer =
        record_view_host(&driver->view, sends ? owner->replica.host : owner->holder.host);
    const struct disk_expectation expected = own_disks_expect(&driver->view, entry, driver->host);
    json_auto_t *job =
        replica_describe_job(entry, text, owner->new_disks, driver->local.facts, &expected, err);
    if (!job)
        return -err->code;
    if (!peer || !peer->host.mod) // any certificate would be accepted
        return error_set(err, ENOENT, "the other host isn't in the cluster");
    json_auto_t *key =
        sends
            ? replica_driver_describe_target(driver, entry, peer)
            : json_pack("{s:o}", "storage",
                        storage_expect(&driver->view, entry, driver->host, text, UINT32_MAX, true));
    if (json_object_update_new(key, json_pack("{s:I, s:s, s:O, s:O, s:O}", "epoch",
                                              (json_int_t)owner->disks.epoch, "peer",
                                              peer->host.certificate, "contents",
                                              json_object_get(job, "contents"), "directory",
                                              json_object_get(job, "directory"), "disk_count",
                                              json_object_get(job, "disk_count"))) ||
        json_object_update(job, key) || json_object_set(job, "key", key))
        return error_set(err, ENOMEM, "out of memory");
    if (sends && owner->stage == OWNER_NONE)
        json_object_set_new(
            job, "storage",
            storage_expect(&driver->view, entry, driver->host, text, owner->new_disks, false));
    replica_driver_add_tls(&driver->local, job);
    return replica_job_assign(driver->local.dir.path, name, sends ? "replicate" : NULL, job, err);
}

// Returns the listener's port, or 0 if it has none yet.
static uint64_t replica_driver_listen(struct agent_driver *driver, json_t *wanted)
{
    struct error err = {0};
    json_auto_t *key = json_pack("{s:s}", "listen", driver->local.listen);
    replica_driver_add_tls(&driver->local, key);
    json_auto_t *job = json_copy(key);
    json_object_set(job, "key", key);
    json_set_change(wanted, REPLICA_LISTENER, true);
    if (replica_job_assign(driver->local.dir.path, REPLICA_LISTENER, "receive-replicas", job, &err))
        log_warning("cannot receive replicas: %s", err.message);
    json_auto_t *report = replica_job_read_report(driver->local.dir.path, REPLICA_LISTENER, "");
    const uint64_t port = json_field_number(report, "port");
    if (report && !port && !driver->cannot_listen)
        log_warning("cannot receive replicas: %s", json_field_text(report, "problem"));
    driver->cannot_listen = report && !port;
    // Poll faster until the listener's first report.
    const uint64_t wait_ns = report ? BEHIND_POLL_NS : BEHIND_POLL_NS / 4;
    if (!port)
        driver->due_at = MIN(driver->due_at, clock_boottime_ns() + wait_ns);
    return port;
}

static void replica_driver_follow(struct agent_driver *driver, const struct agent_self *self,
                                  struct agent_slot *slot, const struct machine_entry *entry,
                                  json_t *wanted)
{
    char name[UUID_TEXT_SIZE + sizeof(REPLICA_RECEIVER)];
    struct error err = {0};
    const bool sends = replica_driver_sends(driver, self, entry);
    if (!sends && !replica_driver_receives(driver, slot, entry))
        return;
    snprintf(name, sizeof(name), "%s%s", slot->uuid, sends ? REPLICA_SENDER : REPLICA_RECEIVER);
    if (replica_driver_assign(driver, entry, sends, name, &err) == 0)
        json_set_change(wanted, name, true);
    if (err.code && strncmp(slot->replica_problem, err.message, RECORD_TEXT_SIZE / 2) != 0)
        log_warning("machine %s: cannot replicate its disks: %s", slot->uuid, err.message);
    message_format(slot->replica_problem, sizeof(slot->replica_problem), "%s", err.message);
    slot->sends_replica = sends;
    // The receiver may have moved a lost disk aside, which the status should show.
    driver->pools.is_stale |= !sends && slot->replica_state != entry->owner.replica.state;
    slot->replica_state = entry->owner.replica.state;
}

void replica_driver_poll(struct agent_driver *driver, const struct agent_self *self)
{
    json_auto_t *wanted = json_object();
    bool keeps_replica = false, has_unread = false;
    for (struct agent_slot *slot = driver->slots; slot && wanted; slot = slot->next) {
        const struct machine_entry *entry = record_view_machine(&driver->view, slot->uuid);
        has_unread |= slot->unread;
        slot->sends_replica = false;
        if (entry && replica_driver_is_steady(entry))
            replica_driver_follow(driver, self, slot, entry, wanted);
        // The listener outlasts a migration or restart, because a new port would disturb the
        // senders.
        keeps_replica |= entry && strcmp(entry->owner.replica.host, driver->host) == 0;
    }
    const uint64_t port = keeps_replica ? replica_driver_listen(driver, wanted) : 0;
    if (wanted && !has_unread)
        replica_jobs_cancel_others(driver->local.dir.path, wanted);
    if (port != driver->replica_port)
        driver->facts_at = 0;
    driver->replica_port = port;
}

// ---- reports ----

void replica_driver_report(struct agent_driver *driver, struct agent_slot *slot)
{
    const struct machine_entry *entry = record_view_machine(&driver->view, slot->uuid);
    struct replica_progress *progress = &slot->report.view.replica;
    *progress = (struct replica_progress){.promoted_ms = progress->promoted_ms,
                                          .is_modified = progress->is_modified};
    if (!slot->sends_replica || !entry)
        return;
    json_auto_t *report =
        replica_job_read_report(driver->local.dir.path, slot->uuid, REPLICA_SENDER);
    // If the machine has just stopped, the report about its process doesn't cover the last update.
    if (entry->owner.stage != OWNER_STARTED &&
        json_object_get(json_object_get(report, "key"), "lease"))
        json_decrefp(&report);
    const uint64_t now = clock_boottime_ns(), failing_ns = json_field_number(report, "failing_ns");
    progress->confirmed_ns = json_field_number(report, "confirmed_ns");
    char *reason = slot->report.reason;
    const char *base = json_field_text(report, "missing_base");
    const bool is_updated = entry->owner.replica.state == REPLICA_CURRENT && !failing_ns;
    const bool may_explain = slot->report.view.process == LOCAL_LIVE &&
                             (!reason[0] || strstr(reason, MISSING_FILE_REASON));
    if (may_explain && json_field_flag(report, "has_deleted_disk")) {
        snprintf(reason, sizeof(slot->report.reason),
                 "one of its disk files was deleted or replaced. %s",
                 is_updated
                     ? "To recover the disk, pause the machine, wait a few seconds, kill it, and "
                       "start it with --from-replica"
                     : "To save its data, run `ferry backup` while the machine is still running");
        slot->report.is_blocked = true;
    } else if (may_explain && base[0]) {
        message_format(
            reason, sizeof(slot->report.reason),
            "one of its base images is missing, modified or unreadable: '%.50s'. %s", base,
            is_updated
                ? "If you can't restore it, stop the machine and start it with --from-replica"
                : "Restore the original file, because the replica is behind");
        slot->report.is_blocked = true;
    }
    // Brief failures are normal, for example until the other host has seen the same records.
    const uint64_t patience_ns = MIN(entry->machine.max_loss_ns / 3, 10 * NSEC_PER_SEC),
                   opening_ns = json_field_number(report, "opening_ns");
    const char *problem = slot->replica_problem;
    if (failing_ns && now > failing_ns + patience_ns)
        problem = json_field_text(report, "problem");
    else if (opening_ns && now > opening_ns + patience_ns)
        problem = "the storage with one of its disks or base images isn't responding";
    message_format(progress->problem, sizeof(progress->problem), "%s", problem);
    const uint64_t lapses_at = agent_replica_lapses_at(&entry->machine, progress->confirmed_ns);
    const bool is_current = entry->owner.replica.state == REPLICA_CURRENT && lapses_at > now;
    driver->due_at = MIN(driver->due_at, is_current ? lapses_at : now + BEHIND_POLL_NS);
}
