// The manager's thread. It reads the store, becomes the manager if there is none, and then commits
// the changes of manager_step(). It runs on every host, so that each can take over.
#pragma once

#include <pthread.h>
#include <stdatomic.h>

#include "cluster/manager/manager.h"
#include "cluster/manager/operations.h"
#include "cluster/manager/placement_cache.h"
#include "cluster/records/shared_view.h"

struct manager_driver {
    // Set before the start.
    const char *host;
    struct record_client records;
    struct shared_view *shared;
    struct placement_cache *cache; // of that view
    struct settings_record settings;

    struct sleeping_thread thread;
    atomic_bool leads;
    pthread_mutex_t lock; // guards `core`, which the thread and manager_driver_confirm() use
    struct manager core;
    // Only for the thread.
    struct placement *placement; // that of the cache, once the present step has needed it
    uint64_t rest_changes;       // the view's counter at the last whole step
    uint64_t rest_until;         // the next one can wait so long, unless the counter changes
    struct open_operations operations;
    uint64_t operations_rereads; // the view's counter when `operations` began
    char instance[UUID_TEXT_SIZE];
    char id[UUID_TEXT_SIZE];
    struct manager_changes *changes;
};

int manager_driver_start(struct manager_driver *driver, struct error *err);
void manager_driver_stop(struct manager_driver *driver);
// Promises another host not to fence it for the length of a lease (manager_confirm()). For any
// thread, while the driver runs. It waits for at most one step of the manager.
void manager_driver_confirm(struct manager_driver *driver, const char *host);
