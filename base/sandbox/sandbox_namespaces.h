// Namespaces for the machine's process alone. What does not exist in them needs no access rule.
//
// - A user namespace in which only this user exists, and no capability is valid for the host.
// - A mount namespace whose root is an empty read-only tmpfs. It contains libraries (read-only),
//   this process's own part of /proc, and the machine's own directory.
// - A network namespace without an interface, so that the process can reach no address and no
//   abstract socket of the host. Sockets that were created before, or are passed to the process,
//   still belong to the host's namespace.
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "base/sandbox/sandbox.h"

// Enters the namespaces, before the process has a second thread. Opens the descriptors in `allowed`
// anew below the new root, because the old ones lead out of it; their numbers stay the same. If the
// kernel does not allow namespaces, the process continues without them, and the call returns -errno
// with a message that ends with the reason.
int sandbox_enter_namespaces(const struct sandbox_access *allowed, struct error *err);
// Enters the user namespace if `allowed` has a user. In that case sandbox_enter_namespaces() does
// not enter one: creating the new root needs root's privileges, and the process becomes that user
// only afterwards.
//
// For other processes: `inside` is the ID that this user and its group have in the namespace, and
// the process needs privileges there. 0: they keep theirs.
int sandbox_enter_user_namespace(uid_t inside, struct error *err);
// Tries in a child process whether namespaces are available. Returns 0 or -errno with a message.
int sandbox_try_namespaces(struct error *err);
