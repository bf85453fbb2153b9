// Makes an Ed25519 key in OpenSSH's formats. ferry doesn't use ssh-keygen, which refuses to run for
// a user without an entry in /etc/passwd, as in many containers, and only writes to files.
#pragma once

#include "base/error.h"

struct ssh_key {
    char private_text[512]; // the contents of a key file without a passphrase
    char public_line[128];  // "ssh-ed25519 AAAA... ferry", without a line feed
};

// Returns 0 or -errno with a message.
int ssh_key_create(struct ssh_key *key, struct error *err);
