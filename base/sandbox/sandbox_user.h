// A user ID for one machine alone. Otherwise all machines that root starts would run as root. Even
// without capabilities, a process can signal and trace other processes of its user, and open their
// files.
#pragma once

#include <stdbool.h>
#include <sys/types.h>

#include "base/error.h"

// Reserves an ID that no other machine on this host uses. The same name usually gets the same ID.
// The ID stays reserved until the process exits: *lock returns a descriptor that must stay open,
// and that cannot be written to. Returns -errno with a message that ends with the reason if this
// process may not use such IDs.
int sandbox_user_take(const char *name, uid_t *user, int *lock, struct error *err);
// Whether this is one of these IDs.
bool sandbox_user_is_machine(uid_t user);
// Changes to that user, and to the group with the same number as the only group. The process keeps
// its capabilities until it drops them.
int sandbox_user_become(uid_t user, struct error *err);
