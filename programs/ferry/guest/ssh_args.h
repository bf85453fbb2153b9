// The options with which ssh and scp reach a machine. They are computed for each call, so they
// remain correct when the data directory moves or the user creates a key.
//
// Functions return 0 or -errno with a message.
#pragma once

#include "base/error.h"
#include "vmm/config/machine_config.h"

enum { SSH_ARGS_LIMIT = 64 };

struct ssh_args { // initially zero
    char *options[SSH_ARGS_LIMIT];
    unsigned count;
    bool has_chosen_key;
};
void ssh_args_free(struct ssh_args *args);
#define auto_ssh_args __attribute__((cleanup(ssh_args_free)))

int ssh_args_add(struct ssh_args *args, struct error *err, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
// Appends the options, which `args` still owns, to `count` arguments. Returns the new count.
unsigned ssh_args_append(const struct ssh_args *args, const char **arguments, unsigned count);
// Adds "-oKEY=VALUE" options for a local machine with the data directory `directory`: the user,
// ferry's key, the host key, and the address if the machine has one yet.
int ssh_args_add_machine(struct ssh_args *args, const struct machine_config *config,
                         const char *directory, const char *user, struct error *err);
// Adds the private keys in ~/.ssh, in the same form.
void ssh_args_add_own_keys(struct ssh_args *args);
// Offers the private key at `path` instead of the user's other keys.
int ssh_args_choose_key(struct ssh_args *args, const char *path, struct error *err);
// Adds all options for a login to a running local machine, with ferry's key and the user's keys and
// agent. For the login user, ferry's key always comes first, which may take a trial login.
int ssh_args_find(struct ssh_args *args, const struct machine_config *config, const char *directory,
                  const char *user, bool is_login_user, struct error *err);
// Logs in without prompting. Returns -EACCES if ssh fails and -ENOEXEC if the user's shell does,
// both with ssh's last line as the message. Other errors mean that there was no attempt.
int ssh_args_try(const struct ssh_args *args, struct error *err);
