// Decides which locks of a repository may be removed. `restic unlock` can't: it believes a lock's
// host name, which several hosts may have, and its time, which is by another host's clock.
//
// A lock is stale if its process is proven to have exited, or if this host has seen the lock for 30
// minutes. Its owner would have replaced it by a new file every five minutes.
#pragma once

#include <jansson.h>

#include "host/backups/restic/lock.h"

// Writes the host name for the locks of the programs that this process starts. It has the ID of
// this boot and of the PID namespace, so a process ID in such a lock means the same here.
void stale_locks_name_host(char name[RESTIC_LOCK_HOST_SIZE]);

// `locks` has all locks of the repository: {ID: {"hostname", "pid"}}. Returns a new array with the
// IDs of the stale ones. Notes in the runtime directory when it has first seen each of the others.
json_t *stale_locks_choose(const char *location, json_t *locks);
