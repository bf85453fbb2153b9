// Makes an Ed25519 key in OpenSSH's formats. ssh-keygen refuses to run for a user without an entry
// in /etc/passwd, as in many containers.
#pragma once

#include "base/error.h"

// Creates `path` with the private key, without a passphrase, and `path`.pub. `comment` has at most
// 64 characters. Returns 0 or -errno with a message.
int ssh_key_create(const char *path, const char *comment, struct error *err);
