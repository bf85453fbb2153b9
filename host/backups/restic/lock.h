// restic's shared lock, which keeps `restic forget` and `restic prune` away.
//
// Any thread may call the functions. They return 0, or -errno with a message.
#pragma once

#include <pthread.h>

#include "host/backups/restic/session.h"

// restic considers a lock stale after 30 minutes.
enum { RESTIC_LOCK_RENEWAL_SECONDS = 300 };

struct restic_lock {
    const char *host;      // this host's name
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
