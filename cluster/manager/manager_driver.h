// The manager's thread. It reads the store, becomes the manager if there is none, and then commits
// the changes of manager_step(). It runs on every host except client hosts and witnesses, so that
// each can take over.
#pragma once

#include <stdatomic.h>

#include "cluster/heartbeat/heartbeat_link.h"
#include "cluster/manager/manager.h"
#include "cluster/manager/operations.h"
#include "cluster/manager/placement_cache.h"
#include "cluster/records/shared_view.h"

struct manager_driver {
    // Set before the start.
    const char *host, *boot_id, *lock_id;
    struct record_client records;
    struct shared_view *shared;
    struct placement_cache *cache;    // the placement of the shared view
    struct heartbeat_link *heartbeat; // tells which hosts were confirmed; may be NULL
    struct settings_record settings;  // the thread keeps them up to date

    struct sleeping_thread thread;
    atomic_bool leads;
    // Used only by the thread itself.
    struct manager core;
    struct placement *placement; // the cache's placement, once the current step has needed it
    uint64_t rest_changes;       // the view's change counter at the last full step
    uint64_t rest_until;         // no full step is needed until then, unless the counter changes
    uint64_t gather_after;       // when to search for split groups again
    struct open_operations operations;
    uint64_t operations_rereads; // the view's `rereads` at the last step
    char instance[UUID_TEXT_SIZE];
    char id[UUID_TEXT_SIZE];
    struct manager_changes *changes;
};

int manager_driver_start(struct manager_driver *driver, struct error *err);
void manager_driver_stop(struct manager_driver *driver);
