// The options with which ssh and scp reach a machine. They are computed for each call, so they
// remain correct when the data directory moves or the user creates a key.
//
// Functions return 0 or -errno with a message.
#pragma once

#include "base/error.h"
#include "vmm/config/machine_config.h"

enum { SSH_WAY_OPTIONS = 64 };

struct ssh_way { // initially zero
    char *options[SSH_WAY_OPTIONS];
    unsigned count;
};
void ssh_way_free(struct ssh_way *way);
#define auto_way __attribute__((cleanup(ssh_way_free)))

int ssh_way_add(struct ssh_way *way, struct error *err, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
// Appends the options, which `way` still owns, to `count` arguments. Returns the new count.
unsigned ssh_way_append(const struct ssh_way *way, const char **arguments, unsigned count);
// Adds "-oKEY=VALUE" options for a local machine with the data directory `directory`: the user,
// ferry's key, the host key, and the address if the machine has one yet.
int ssh_way_add_machine(struct ssh_way *way, const struct machine_config *config,
                        const char *directory, const char *user, struct error *err);
// Adds the private keys in ~/.ssh, in the same form.
void ssh_way_add_own_keys(struct ssh_way *way);
// Builds all options for a login to a running local machine. It authenticates with ferry's key
// first, and then with the user's keys and agent.
int ssh_way_find(struct ssh_way *way, const struct machine_config *config, const char *directory,
                 const char *user, struct error *err);
// Logs in without prompting. Returns -EACCES if ssh fails and -ENOEXEC if the user's shell does,
// both with ssh's last line as the message. Other errors mean that there was no attempt.
int ssh_way_try(const struct ssh_way *way, struct error *err);
