// The identity of a machine whose disk comes from another machine: a clone, a cached boot, an
// import, a machine from a snapshot, or a backup that is restored as a copy. A machine that takes
// its original's place keeps its identity, and doesn't come here.
#pragma once

#include "host/machines/login.h"

// Like login_create(), for a copy that has its own name, UUID and MAC addresses. Drops the
// original's credentials. With the new seed, the guest's next boot sets the host name, the SSH keys
// and /etc/machine-id. A guest that continues from memory also needs clone_identity_give().
int copy_identity_create(struct machine_config *config, const char *directory,
                         struct login_options *options, struct error *err);
// Removes the OEM strings with the original's keys.
void copy_identity_drop_credentials(struct machine_config *config);
