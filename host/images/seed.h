// The seed is a small disk from which cloud-init sets up a machine at its first boot: its host
// name, its network, its host key, and who may log in. It is an ISO 9660 file system with the
// label CIDATA, as cloud-init's data source NoCloud expects.
//
// ferry's settings are in the vendor data, and the user's file is the user data. cloud-init applies
// both, and the user's settings win.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "base/ids.h"

#define SEED_NO_USER_DATA "#cloud-config\n{}\n"
// The file with the unmodified user data. In a copy's seed, "user-data" is a wrapper around it.
#define SEED_ORIGINAL_DATA "original-data"
enum {
    SEED_USER_DATA_LIMIT = 1 << 20, // bytes
    SEED_CREDENTIALS = 3,
    SEED_SECRET_CREDENTIAL = 2, // the index of the one with the private host key
};

struct seed_network {
    uint8_t mac[6];
    bool optional; // the boot needn't wait for this NIC's address. It waits for at least one NIC
};

struct seed {
    const char *name;        // the machine's name, from which the host name is derived
    struct uuid uuid;        // cloud-init runs its setup again if this changes
    const char *user;        // who logs in; may use sudo without a password
    const char *const *keys; // public SSH keys of the user, as in authorized_keys; NULL at the end
    // The guest's SSH host key: ed25519, OpenSSH's format. NULL: the guest makes its own.
    const char *host_key, *public_host_key;
    const struct seed_network *networks;
    unsigned network_count;
    const void *user_data; // NULL for none
    size_t user_data_length;
    // The disk has another machine's /etc/machine-id, which cloud-init would keep. The UUID
    // replaces it.
    bool is_of_clone;
    bool inherits_user_data; // the guest skips the parts that already ran on this disk
    bool has_program;        // ferry-guest, which cloud-init then starts at each boot
};

// The executable file of ferry-guest, and the shell function that starts it. Both are constants.
const void *seed_program(size_t *length);
const char *seed_program_script(void);
// Host names can't contain dots or underscores, but machine names can.
void seed_make_host_name(const char *name, char *host, size_t size);

// Whether `name` can be a user's name in any distribution: [a-z_][a-z0-9_-]{0,31}.
bool seed_user_is_valid(const char *name);
// Checks that cloud-init recognizes the kind of a user's file, which it would silently ignore
// otherwise. Returns 0 or -EINVAL with a message.
int seed_check_user_data(const void *text, size_t length, struct error *err);

// Writes the seed to a new file, which only its owner can read: it contains the host key. Returns
// 0, or -errno with a message and without a file.
int seed_write(const struct seed *seed, const char *path, struct error *err);

// Whether ferry 0.4.0 wrote this seed. Such a seed has a fixed list of shared folders, so its
// guest doesn't mount folders that were added later.
bool seed_has_fixed_shares(const char *path);

// Writes a seed for a machine without a network that only runs this script, in one of cloud-init's
// formats, as early as possible.
int seed_write_early_script(const char *script, const char *path, struct error *err);

// For images without cloud-init: creates strings for the SMBIOS tables, from which systemd reads
// the host name, root's SSH keys, and the host key (systemd 252). Without a host key, or with user
// data, the last string is NULL. The caller frees them. Returns 0 or -ENOMEM.
int seed_credentials(const struct seed *seed, char *credentials[SEED_CREDENTIALS]);
// Whether an SMBIOS string is one of these.
bool seed_is_credential(const char *text);
