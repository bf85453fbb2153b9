#include "cluster/agent/old_copies.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "cluster/agent/agent_slot.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/whereabouts.h"
#include "vmm/config/machine_spec.h"

#define PATIENCE_NS (20 * NSEC_PER_SEC) // then the machine continues, because storage may hang
#define ALL_SPACE   (UINT64_C(1) << 56)

static bool old_copies_may_exist(const struct agent_driver *driver)
{
    for (size_t i = 0; i < driver->view.machine_count; i++) {
        const struct owner_record *owner = &driver->view.machines[i].owner;
        if (owner->copied && strcmp(whereabouts_holder(owner), driver->host) != 0 &&
            cleanup_hosts_has(&owner->pending_cleanup, driver->host, UINT64_MAX))
            return true;
    }
    return false;
}

// Adds the whole sizes of the machine's disks to `wanted`, as placement counts them. Each disk
// takes at least `least` bytes.
static void old_copies_add_disks(json_t *wanted, const json_t *facts,
                                 const struct machine_entry *entry, uint64_t least)
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, entry->machine.config_text, NULL);
    char *sizes = (char *)entry->owner.usage.disks;
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        const struct disk_config *disk = &spec.config.disks[i];
        const char *pool = json_field_text(whereabouts_pool_of(facts, disk->path), "name");
        const uint64_t measured = strtoul(sizes, &sizes, 10) << 20;
        const uint64_t initial = i == 0 ? json_field_number(spec.image, "disk_size") : 0;
        const uint64_t planned = MAX(initial, disk->size);
        const uint64_t bytes = MIN(MAX(MAX(measured, planned), least), ALL_SPACE);
        const uint64_t sum = MIN(json_field_number(wanted, pool) + bytes, ALL_SPACE);
        json_object_set_new(wanted, pool, json_integer((json_int_t)sum));
    }
}

static bool old_copies_is_arriving(const struct agent_driver *driver,
                                   const struct machine_entry *entry)
{
    return migration_is_under_way(&entry->owner) &&
           strcmp(entry->owner.migration.target, driver->host) == 0;
}

// Takes ownership of `request`.
static void old_copies_start(struct agent_driver *driver, struct preparation *worker,
                             json_t *request, json_t *wanted)
{
    struct error err = {0};
    for (size_t i = 0; i < driver->view.machine_count; i++)
        if (old_copies_is_arriving(driver, &driver->view.machines[i]))
            old_copies_add_disks(wanted, driver->local.facts, &driver->view.machines[i], 0);
    json_object_update_new(request, json_pack("{s:s, s:O}", "action", "reclaim", "wanted", wanted));
    worker->again_ns = clock_boottime_ns() + PATIENCE_NS;
    if (worker_start(&worker->process, "disks", request, &err))
        log_warning("cannot delete old disk copies: %s", err.message);
    json_decref(request);
}

// Reaps the worker, or terminates it when its time is over. Returns whether it is worth waiting
// for.
static bool old_copies_is_working(struct preparation *worker)
{
    if (preparation_poll(worker) == -EIO)
        log_warning("cannot delete old disk copies: %s", worker->text);
    if (clock_boottime_ns() < worker->again_ns)
        return worker->process.pid;
    preparation_stop(worker);
    return false;
}

bool old_copies_make_space(struct agent_driver *driver, struct agent_slot *slot,
                           const struct machine_entry *entry)
{
    struct preparation *worker = &slot->workers[WORKER_RECLAIMS];
    if (old_copies_is_working(worker))
        return false;
    slot->has_space = slot->has_space && entry;
    if (!entry || slot->has_space || worker->process.pid || !slot->local_disks ||
        !old_copies_may_exist(driver))
        return true;
    json_t *request = preparation_read_users(driver);
    if (!request)
        return false;
    json_auto_t *wanted = json_object();
    json_t *machine = json_object_get(json_object_get(request, "machines"), entry->uuid);
    // The machine's own old copy may go, too, because no receiver has opened it yet. The size of a
    // new disk isn't always known, so after a failure, a new machine gets all space.
    if (old_copies_is_arriving(driver, entry))
        json_object_update_new(machine, json_pack("{s:b, s:b}", "busy", false, "returns", true));
    else if (!agent_starts_from_replica(entry, driver->host)) // a replica already has its space
        old_copies_add_disks(wanted, driver->local.facts, entry,
                             slot->machine.failures ? ALL_SPACE : 0);
    old_copies_start(driver, worker, request, wanted);
    slot->has_space = true;
    return false;
}

void old_copies_poll(struct agent_driver *driver)
{
    old_copies_is_working(&driver->reclaims);
    driver->busy |= driver->reclaims.process.pid || driver->pools.is_short;
    if (!driver->pools.is_short || driver->reclaims.process.pid)
        return;
    json_t *request = preparation_read_users(driver);
    json_auto_t *wanted = json_object();
    driver->pools.is_short = !request;
    if (request)
        old_copies_start(driver, &driver->reclaims, request, wanted);
}
