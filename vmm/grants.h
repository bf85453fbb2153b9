// Controls what a machine from another host, or from a snapshot file, may use of this host. Its
// configuration names the guest's devices. The user, or the cluster's record, decides which files
// and networks of this host they use. Otherwise the sender of the configuration could have any file
// of this host read, overwritten or replaced.
//
//   --disk disk0=PATH, --net net0=tap=tap3, --vsock cid=N,socket=PATH   one device
//   --config FILE                                                       all devices
//   --allow-dir DIR, --allow-net PATTERN      the configuration's own choice, if it matches
//
// A device that no option allows is refused. The message lists the missing options.
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "vmm/config/machine_offer.h"

enum { GRANTS_ALLOWED_LIMIT = 16 };

struct grants {
    // Disks and networks by their numbers, and the vsock device. --config also sets the images, the
    // host's other settings, and the sizes that the machine must have.
    struct machine_config devices;
    const char *config; // the file of --config; NULL without it
    const char *directories[GRANTS_ALLOWED_LIMIT];
    unsigned directory_count;
    const char *nets[GRANTS_ALLOWED_LIMIT];
    unsigned net_count;
};

// These two complete a `config` of machine_offer_describe() that has got its name. `record` is a
// trusted configuration of the same machine, or NULL: that of --config, the request of a user who
// has logged in, or the one that this host has saved.

// Takes the restart policy, the limits and the other settings that name no file or network.
void grants_take_settings(const struct machine_config *record, struct machine_config *config);
// Connects the devices of the offer, which came from `origin` ("the source"). Leaves disks alone
// that have a path already. Opens only directories. Returns 0, or -EACCES with a message that lists
// the options which `command` ("receive") doesn't have.
int grants_apply(const struct grants *grants, const struct machine_offer *offer,
                 const struct machine_config *record, struct machine_config *config,
                 const char *origin, const char *command, struct error *err);

// These parse the options, into a struct grants. They return 0, or -errno with a message.
int grants_add_disk(void *to, const char *text, struct error *err);
int grants_add_net(void *to, const char *text, struct error *err);
int grants_set_vsock(void *to, const char *text, struct error *err);
int grants_set_firmware_vars(void *to, const char *text, struct error *err);
int grants_read_config(void *to, const char *text, struct error *err);
int grants_add_directory(void *to, const char *text, struct error *err);
int grants_add_net_pattern(void *to, const char *text, struct error *err);

// Starts with no grants. Returns 0 or -ENOMEM.
int grants_init(struct grants *grants);
void grants_free(struct grants *grants);
