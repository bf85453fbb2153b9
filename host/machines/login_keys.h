// The SSH keys that may log in to a new machine.
#pragma once

#include "base/error.h"

enum { LOGIN_KEYS_LIMIT = 64 };

struct login_keys {
    const char *lines[LOGIN_KEYS_LIMIT + 1]; // "TYPE KEY COMMENT"; NULL at the end
    unsigned count;
};

// Adds the public keys in a file, which may be an authorized_keys file. Returns 0 or -errno with a
// message.
int login_keys_add(struct login_keys *keys, const char *path, struct error *err);
// Adds the keys of the user who runs ferry: ~/.ssh/*.pub. Skips files that contain none.
void login_keys_add_own(struct login_keys *keys);
void login_keys_free(struct login_keys *keys);
