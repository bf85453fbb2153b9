// restic's shared lock, which keeps `restic forget` and `restic prune` away.
//
// Any thread may call the functions. They return 0, or -errno with a message.
#pragma once

#include <pthread.h>

#include "host/backups/restic/session.h"

// restic considers a lock stale after 30 minutes.
enum { RESTIC_LOCK_RENEWAL_SECONDS = 300 };
enum { RESTIC_LOCK_HOST_SIZE = 64 };

#define RESTIC_LOCK_ADVICE                                                                         \
    "Try again later (stale locks expire after 30 minutes). If you're sure the "                   \
    "repository isn't in use, run: restic unlock --remove-all"

struct restic_lock {
    const char *host;      // from stale_locks_name_host()
    pthread_mutex_t mutex; // guards the members below, and the lock's file
    atomic_bool is_held;
    struct restic_id id;
};

// Returns -EBUSY if another process has an exclusive lock.
int restic_lock_take(struct restic_lock *lock, struct restic_session *session, struct error *err);
// Replaces the lock by a new one. Success proves that the lock was held without interruption.
// Returns -ENOLCK if it wasn't.
int restic_lock_renew(struct restic_lock *lock, struct restic_session *session, struct error *err);
void restic_lock_release(struct restic_lock *lock, struct restic_session *session);
// Adds all locks of the repository to `locks`, as {ID: {"hostname", "pid"}}. A lock that can't be
// read is {}.
int restic_lock_list(struct restic_session *session, json_t *locks, struct error *err);
