// What makes a clone a machine of its own (docs/guide/clones.md).
//
// Functions with `err` return 0 or -errno with a message.
#pragma once

#include "host/guest/guest_client.h"
#include "host/machines/login.h"

// Refuses a machine with a device whose other end only one machine can have, such as a tap, or with
// a qcow2 disk.
int clone_identity_check(const struct machine_config *config, struct error *err);
// Turns a copy of the original's configuration into a clone's, except for the disks: sets the name,
// and chooses a UUID and MAC addresses. Removes fixed IP addresses, the right to route, published
// ports and the credentials of the original's login. Adds a sentence to the array `notes`, which
// may be NULL, for each setting of the user that is lost.
int clone_identity_renew(struct machine_config *config, const char *name, json_t *notes,
                         struct error *err);
// Fills `next`, which may be zeroed, with the configuration for the next start of a clone that
// continues from memory: `clone`, plus the differences between the original's two configurations.
// New NICs get no MAC addresses.
int clone_identity_describe_next(struct machine_config *next, const struct machine_config *clone,
                                 const struct machine_config *original_now,
                                 const struct machine_config *original_next, struct error *err);
// Gives the identity in `config` to the guest of a running clone that has continued from a
// template's memory. `name` is its process's name in `dir`. `login` has the new keys, as
// login_create() returns them, or is NULL. Returns -ENOTCONN if the guest doesn't have ferry's
// program: it then keeps the original's identity until it boots.
int clone_identity_give(const struct runtime_dir *dir, const char *name,
                        const struct machine_config *config, const struct machine_config *original,
                        const json_t *login, struct error *err);

// The two steps of clone_identity_give(). The first waits until cloud-init has finished, which
// would otherwise undo the second. It calls `note`, which may be NULL, if that takes a while.
int clone_identity_await_boot(struct guest_client *guest, void (*note)(const char *text),
                              struct error *err);
int clone_identity_send(struct guest_client *guest, const struct machine_config *config,
                        const struct machine_config *original, const json_t *login,
                        struct error *err);
