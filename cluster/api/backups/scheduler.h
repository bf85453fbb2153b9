// The thread that starts scheduled backups. It exists on each member, where it keeps the secrets of
// repositories up to date. Only on the manager's host does it start jobs. Without repositories, it
// sleeps until one is added.
//
// Two schedulers at a time do no harm, because a job starts with a compare-and-set of its record.
#pragma once

#include "base/sleeper.h"
#include "cluster/api/api.h"

struct backup_scheduler {
    const struct api *api;
    const atomic_bool *manages;
    struct sleeping_thread thread;
};

// `api` and `manages` must outlive the thread. Returns 0, or -errno with a message.
// Stop `thread` with sleeping_thread_stop(). Jobs continue.
int backup_scheduler_start(struct backup_scheduler *scheduler, const struct api *api,
                           const atomic_bool *manages, struct error *err);
