// Explains why a machine that should migrate doesn't. The manager decides by the same code
// (cluster/manager/migration_queue.h, placement), but from its own view.
#pragma once

#include "cluster/api/api.h"
#include "cluster/manager/migration_queue.h"
#include "cluster/placement/placement.h"
#include "cluster/records/verdict.h"

// The caller sets `call`. The rest is created when it is first needed.
struct waits {
    struct api_call *call;
    struct migration_queue queue;
    bool has_queue;
    struct placement *placement; // belongs to the call
    // Of the machine that was judged last:
    char text[RECORD_TEXT_SIZE]; // what it waits for, or ""
    bool is_stuck;               // the wait only ends if an operator acts
};

void waits_free(struct waits *waits);
// Replaces the first UUID of a machine in `text` by its name, because placement only knows UUIDs.
void waits_name_machine(const struct record_view *view, char *text, size_t size);
// Whether the machine might be waiting for a migration. If so, waits_judge() needs a view of all
// records, not only those of the machine and its hosts.
bool waits_may(const struct record_view *view, const struct machine_entry *entry);
// Returns verdict_of_machine(), completed by the machine's wait for a migration.
struct verdict waits_judge(struct waits *waits, const struct machine_entry *entry);
