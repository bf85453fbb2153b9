#include "cluster/agent/stale_copies.h"

#include "base/clock.h"
#include "base/log.h"
#include "cluster/agent/agent_driver.h"
#include "cluster/records/facts.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/replicas.h"
#include "cluster/records/whereabouts.h"
#include "vmm/config/machine_spec.h"

enum { RETRIES = 4 }; // after 1, 2, 4 and 8 s

// A read can be stale, and this host may have become the disks' holder. Only a committed
// transaction proves that it hasn't.
static bool stale_copies_confirm_record(struct agent_driver *driver,
                                        const struct machine_entry *entry)
{
    struct change change;
    struct error err;
    uint64_t revision;
    change_clear(&change);
    change_compare(&change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    change_put(&change, RECORD_OWNER, entry->uuid)->owner = entry->owner;
    return record_client_commit(&driver->records, &change, &revision, &err) == CHANGE_COMMITTED;
}

static int stale_copies_start(struct preparation *worker, struct local_machines *machines,
                              const struct machine_entry *entry,
                              const struct disk_expectation *expected, struct error *err)
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, entry->machine.config_text, NULL);
    json_auto_t *copies = json_array();
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        const struct disk_config *disk = &spec.config.disks[i];
        char path[PATH_MAX];
        if (!disk->read_only &&
            facts_pool_has_copies(whereabouts_pool_of(machines->facts, disk->path)) &&
            facts_resolve(machines->facts, disk->path, path, NULL) == 0)
            json_array_append_new(
                copies, json_pack("{s:s, s:i}", "path", path, "number", (int)disk->number));
    }
    json_t *task =
        json_pack("{s:O, s:o}", "copies", copies, "expected", disk_expectation_to_json(expected));
    // This host may have kept the replica, or had the disks before a failover.
    if (expected->is_in_use && !expected->is_replica) {
        json_object_set(task, "replica_pools", json_object_get(machines->facts, "pools"));
        json_object_set_new(task, "failover",
                            replica_describe_failover(&entry->owner.replica.failover));
    }
    return preparation_remove(worker, machines, entry->uuid, task, err);
}

// A process of the killed target may still hold a copy's lock, so a failure is retried.
static void stale_copies_fail(struct preparation *worker, const char *uuid, const char *reason)
{
    log_warning("machine %s: cannot remove a stale disk copy: %s", uuid, reason);
    worker->again_ns = clock_boottime_ns() + (NSEC_PER_SEC << worker->failures);
    worker->done = ++worker->failures > RETRIES;
}

void stale_copies_poll(struct preparation *worker, struct agent_driver *driver,
                       const struct machine_entry *entry, enum local_process process)
{
    struct error err = {0};
    const bool was_working = worker->process.pid;
    if (preparation_poll(worker) == -EIO && entry)
        stale_copies_fail(worker, entry->uuid, worker->text);
    if (worker->process.pid)
        return;
    driver->pools.is_stale |= was_working; // an old copy may count as free space now
    if (!entry || process != LOCAL_NONE ||
        !own_disks_may_be_left_on(&driver->view, entry, driver->host)) {
        worker->done = false;
        worker->failures = 0;
        worker->again_ns = 0;
        return;
    }
    // A complete copy is kept until the holder is known to use the disk, so check again at that
    // point, and when this host no longer keeps the replica.
    const struct disk_expectation expected = own_disks_expect(&driver->view, entry, driver->host);
    const bool has_proof = expected.is_in_use && !expected.is_replica;
    if (worker->done && (worker->had_proof == has_proof || !expected.is_in_use))
        return;
    driver->busy = true;
    if (clock_boottime_ns() < worker->again_ns || !stale_copies_confirm_record(driver, entry))
        return;
    worker->had_proof = has_proof;
    if (stale_copies_start(worker, &driver->local, entry, &expected, &err))
        stale_copies_fail(worker, entry->uuid, err.message);
}
