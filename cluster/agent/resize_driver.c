#include "cluster/agent/resize_driver.h"

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/agent/local_links.h"
#include "host/guest/live_resize.h"

enum { CALL_TIMEOUT_MS = 2000 };

static void resize_driver_request(struct agent_driver *driver, struct agent_slot *slot,
                                  const struct machine_record *machine)
{
    struct error err = {0};
    const uint64_t cpus = resize_target_cpus(machine), memory = resize_target_memory(machine);
    struct control_client *client =
        local_link_open(&driver->local, slot->uuid, CALL_TIMEOUT_MS, &err);
    if (!client)
        return;
    // Each resource has its own request, so that a memory shortage doesn't hold back the vCPUs.
    const int r = cpus != slot->report.size.requested_cpus
                      ? live_resize_request(client, cpus, 0, CALL_TIMEOUT_MS, &err)
                      : live_resize_request(client, 0, memory, CALL_TIMEOUT_MS, &err);
    if (r == 0 || error_is(&err, "wrong-state")) // a snapshot only delays the request
        return;
    log_warning("machine %s: cannot resize: %s", slot->uuid, err.message);
    if (r == -EREMOTEIO || r == -ENOMEM)
        slot->resize.rejected = machine->mod;
    else
        local_link_close(&driver->local, slot->uuid); // requests without a response would pile up
}

void resize_driver_poll(struct agent_driver *driver, struct agent_slot *slot,
                        const struct machine_entry *entry)
{
    auto_free char *text = NULL;
    struct change change;
    uint64_t revision;
    const enum resize_action action =
        resize_step(&driver->view, entry, &slot->report.size, &slot->resize, clock_boottime_ns(),
                    &change, &text);
    if (action == RESIZE_WAIT)
        return;
    driver->busy = true;
    if (action == RESIZE_REQUEST) {
        resize_driver_request(driver, slot, &entry->machine);
        return;
    }
    const enum change_outcome outcome =
        record_client_commit(&driver->records, &change, &revision, &(struct error){0});
    if (action == RESIZE_CONFIRM && outcome == CHANGE_COMMITTED)
        slot->resize.confirmed = entry->machine.mod;
}
