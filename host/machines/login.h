// How users log in to a machine that was started from an image. A new machine gets a seed
// (host/images/seed.h), SSH keys and a forwarded port. So `ferry ssh` needs neither an address nor
// a password, and verifies the guest from the first connection on.
//
// In the machine's data directory (host/machines/saved_machine.h):
//
//   seed.iso                    what cloud-init reads at the first boot
//   ssh_key, ssh_key.pub        the key with which ferry logs in
//   ssh_host_key.pub            the guest's host key; the private key is in the seed
//   known_hosts                 the same key for ssh, which calls the machine NAME.ferry
//   ssh_config                  the login user's name; all other options are computed for each call
#pragma once

#include <jansson.h>
#include <stdint.h>

#include "base/error.h"
#include "base/options.h"
#include "host/images/seed.h"
#include "host/machines/login_keys.h"
#include "vmm/config/machine_config.h"

enum { LOGIN_USER_SIZE = 40 };

struct login_options {
    const char *user;                  // who logs in; NULL: the user who runs ferry
    const char *user_data;             // a file for cloud-init; may be NULL
    char resolved_user_data[PATH_MAX]; // login_check() makes `user_data` point here
    // The user whom that file names, or "". login_check() sets it.
    char user_of_data[LOGIN_USER_SIZE];
    struct login_keys keys; // authorized in addition to the keys of the user who runs ferry
    // The disk comes from another machine: this is a clone, a cached boot, an import or a restored
    // copy. Its next boot sets the host name, the SSH keys and /etc/machine-id. A guest that
    // continues from memory also needs clone_identity_give().
    bool is_of_clone;
    const char *original_seed; // a copy inherits the user data in this seed; may be NULL
    // Optional: login_create() returns {user, key, host_key, public_host_key} here, for a guest
    // that doesn't boot. The caller frees the object.
    json_t **made;
};

// `type` is the struct with the command's values, and `login` its member of struct login_options.
#define OPTIONS_LOGIN(type, login)                                                                 \
    TEXT_OPTION("user", "NAME", type, login.user,                                                  \
                "Login user with sudo access, for image-based machines (default: your username)",  \
                .letter = 'u'),                                                                    \
        MEMBER_CALL_OPTION("ssh-key", "FILE", login_option_add_key, type, login.keys,              \
                           "Authorize an SSH public key in addition to ~/.ssh/*.pub, for "         \
                           "image-based machines (repeatable)"),                                   \
        TEXT_OPTION("user-data", "FILE", type, login.user_data,                                    \
                    "Apply a cloud-init file when an image-based machine first boots")
int login_option_add_key(void *keys, const char *text, struct error *err);

// Whether an option says who may log in, or how.
bool login_is_wanted(const struct login_options *options);
// Returns the name of the user who will log in: by default the one in the file for cloud-init, or
// else that of the user who runs ferry, if that name is valid in a guest.
const char *login_find_user(const struct login_options *options);
// Reads and checks a file for cloud-init. The caller frees *text. Returns 0 or -errno with a
// message.
int login_read_user_data(const char *path, char **text, size_t *length, struct error *err);
// Lists the machine's NICs for its seed. `networks` has MACHINE_NETS_LIMIT elements.
// Returns their number.
unsigned login_list_networks(const struct machine_config *config, struct seed_network *networks);
// Images without cloud-init can still let root in, if they have systemd. Adds the necessary
// credentials to the configuration, but writes the one with a private host key to the machine's
// `directory`. Returns 0 or -errno with a message.
int login_add_credentials(struct machine_config *config, const struct seed *seed,
                          const char *directory, struct error *err);
// Removes those credentials, which have the original's keys, from a copy's configuration.
void login_drop_credentials(struct machine_config *config);
// For the machine's process: reads that credential into config->secret_oem_string, if it exists.
void login_load_secret(struct machine_config *config, const char *directory);

// Checks the user's name and the file for cloud-init, before anything is created. Returns 0 or
// -errno with a message.
// `config` has the shared folders, and may be NULL.
int login_check(struct login_options *options, const struct machine_config *config,
                struct error *err);

// Prepares a new machine, which has its name and UUID: creates the files in its data directory,
// adds the seed to its disks, and forwards a port of 127.0.0.1 to its SSH server, if it has a
// network of the kind "user". Adds the keys that may log in to options->keys. Returns 0 or -errno
// with a message.
int login_create(struct machine_config *config, const char *directory,
                 struct login_options *options, struct error *err);
// Forwards a free port of 127.0.0.1 to the machine's SSH server, if it has a network of the kind
// "user"; *port is 0 otherwise. Machines of a cluster get one on each host that runs them, whatever
// ports their configurations name. Returns 0 or -errno with a message.
// A *port other than 0 is used instead of a new one.
int login_add_own_port(struct machine_config *config, uint16_t *port, struct error *err);
// Reads the login user's name from the ssh_config in the machine's data directory.
int login_read_user(const char *directory, char user[LOGIN_USER_SIZE], struct error *err);
// Returns false while the user data or a copy's guest may still replace the host key, and after
// the user removed the key from known_hosts.
bool login_host_key_is_pinned(const char *directory);
// Replaces the guest's expected host key with the untrusted `key` ("TYPE BASE64"). Returns 0 or
// -errno with a message.
int login_set_host_key(const struct machine_config *config, const char *directory, const char *key,
                       bool pin, struct error *err);
// Updates known_hosts if it still has the machine's former name. Returns 0 or -errno with a
// message.
int login_follow_name(const struct machine_config *config, const char *directory,
                      struct error *err);
// Call this before the machine starts again. Chooses a port if the machine has none, or if another
// program uses it now. Does nothing for machines without login files.
int login_renew_port(struct machine_config *config, const char *directory, struct error *err);
// Gives the port that login_renew_port() has chosen to the machine's other configuration.
int login_follow_port(struct machine_config *config, const struct machine_config *renewed,
                      struct error *err);

// For a migration, returns the files with which ferry logs in, as an object. Returns NULL if the
// machine has none.
json_t *login_export(const char *directory);
// Creates the files from login_export() on the new host, and chooses another port if the machine's
// SSH port is in use here. `login` may come from an attacker. Returns 0 or -errno with a message.
// `former_port` is the result of forwarding_login_port(). `suffix` is appended to each file name.
int login_import(struct machine_config *config, const char *directory, const json_t *login,
                 uint16_t former_port, const char *suffix, struct error *err);

// Finds the port of 127.0.0.1 that leads to the machine's SSH server. Returns 0 if there is none.
uint16_t login_find_port(const struct machine_config *config);
