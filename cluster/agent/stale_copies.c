#include "cluster/agent/stale_copies.h"

#include "base/log.h"
#include "cluster/agent/agent_driver.h"
#include "cluster/records/facts.h"
#include "cluster/records/own_disks.h"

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
    json_auto_t *description = json_loads(entry->machine.description, 0, NULL);
    json_auto_t *copies = json_array();
    const json_t *disk;
    char path[PATH_MAX];
    size_t i;
    json_array_foreach (json_object_get(description, "disks"), i, disk) {
        const char *name = json_string_value(json_object_get(disk, "path"));
        if (!json_is_true(json_object_get(disk, "read_only")) &&
            facts_pool_has_copies(facts_find_pool(machines->facts, name)) &&
            facts_resolve(machines->facts, name, path, NULL) == 0)
            json_array_append_new(copies, json_pack("{s:s, s:i}", "path", path, "number",
                                                    (int)own_disks_number_of(disk, i)));
    }
    json_t *task =
        json_pack("{s:O, s:o}", "copies", copies, "expected", disk_expectation_to_json(expected));
    return preparation_remove(worker, machines, entry->uuid, task, err);
}

void stale_copies_poll(struct preparation *worker, struct agent_driver *driver,
                       const struct machine_entry *entry, enum local_process process)
{
    struct error err = {0};
    if (worker->pid && preparation_poll(worker) == -EIO) {
        log_warning("a stale disk copy can't be removed: %s", worker->text);
        worker->done = true;
    }
    if (worker->pid)
        return;
    if (!entry || process != LOCAL_NONE ||
        !own_disks_may_be_left_on(&driver->view, entry, driver->host)) {
        worker->done = false;
        return;
    }
    // A complete copy is kept until the holder is known to use the disk, so check again at that
    // point.
    const struct disk_expectation expected = own_disks_expect(&driver->view, entry, driver->host);
    if (worker->done && (worker->had_proof || !expected.is_in_use))
        return;
    driver->busy = true;
    if (!stale_copies_confirm_record(driver, entry))
        return;
    worker->had_proof = expected.is_in_use;
    if (stale_copies_start(worker, &driver->local, entry, &expected, &err)) {
        log_warning("machine %s: a stale disk copy can't be removed: %s", entry->uuid, err.message);
        worker->done = true;
    }
}
