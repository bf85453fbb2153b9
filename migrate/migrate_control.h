// The control methods migrate.start, migrate.status and migrate.cancel, and the event "migration"
// at the end (docs/reference/control.md).
#pragma once

#include <stdbool.h>
#include <uv.h>

#include "base/error.h"
#include "migrate/arbiter.h"
#include "migrate/source.h"
#include "vmm/control/control.h"
#include "vmm/machine.h"

struct migrate_control;

struct migrate_control_listener {
    // A migration or snapshot has finished, or could not start, whatever the result. On the main
    // thread. May be NULL.
    void (*finished)(void *opaque);
    void *opaque;
    struct migration_recorder recorder;
};

struct migration_target;

// Adds the methods to `control`. Both arguments must outlive it.
int migrate_control_create(struct migrate_control **out, uv_loop_t *loop, struct machine *machine,
                           struct control *control, const struct migrate_control_listener *listener,
                           struct error *err);
// Returns the status of the current or last migration from here as a new object, or NULL.
json_t *migrate_control_status(const struct migrate_control *mc);
// The same for the migration that has brought the machine here.
json_t *migrate_control_incoming_status(const struct migrate_control *mc);
// Whether a migration is under way. Its thread may access the machine at any moment.
bool migrate_control_is_busy(const struct migrate_control *mc);
// The machine has stopped. A migration that has not reached the switch ends soon.
void migrate_control_machine_stopped(struct migrate_control *mc);
// For a machine that comes from another host: the arbiter's answers go to `target`.
void migrate_control_set_target(struct migrate_control *mc, struct migration_target *target);
// Sends a target's question to the arbiter as an event.
void migrate_control_ask(struct migrate_control *mc, enum arbiter_question question);
// Cancels a migration or snapshot and waits for its end. NULL is allowed.
void migrate_control_destroy(struct migrate_control *mc);
