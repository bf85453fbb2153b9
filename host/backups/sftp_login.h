// What rclone needs to log in where `sftp` does.
//
// rclone has an SSH client of its own. That reads no ~/.ssh/config, tries only one key, and may ask
// the server for a type of host key that known_hosts doesn't have. So ssh logs in first. It shows
// which key the server accepts, and learns the server's other host keys, which the server must
// prove. The user's own files don't change.
#pragma once

#include <limits.h>

#include "base/error.h"
#include "base/net/host_port.h"

struct sftp_login {
    struct host_port server;
    char user[256];
    char key_file[PATH_MAX]; // "" if the agent has the key
    char agent[PATH_MAX];    // its socket; "" if the key is in a file
    int known_hosts;         // a file in memory with the server's keys, or -1
};

// `destination` is as for ssh. Returns 0, or -errno with a message that names the cause. The caller
// closes login->known_hosts, even after a failure.
int sftp_login_find(struct sftp_login *login, const char *destination, struct error *err);
