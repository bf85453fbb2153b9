// Makes the guest of a clone a machine of its own, while it runs and for its later boots.
#pragma once

#include "host/guest/guest_client.h"
#include "vmm/config/machine_config.h"

struct guest_identity {
    // The clone's name becomes the host name, and its UUID the machine ID and cloud-init's instance
    // ID. The clone needs a seed with the same values. NICs whose MAC addresses differ from the
    // original's are probed again, and get new DHCP leases.
    const struct machine_config *clone, *original;
    // The SSH host key, as in struct seed. NULL: the guest makes a new one.
    const char *host_key, *public_host_key;
    // The public key that replaces the original's key for `ferry ssh`. NULL: that key stays.
    const char *login_key;
};

// Reseeds the kernel's random numbers, sets the clock, and then applies `identity`. Returns when
// the NICs have their addresses: 0, or -errno with a message. -ENOTCONN: the program doesn't run.
int guest_identity_set(struct guest_client *client, const struct guest_identity *identity,
                       struct error *err);
