// The data directory contains what belongs to machines beyond one run:
//
//   DIR/images/         the image store (host/images/image_store.h)
//   DIR/identities/     which hosts of clusters this computer was (cluster/agent/identity_note.h)
//   DIR/links.json      the symbolic links that ferry follows (base/files/path_links.h)
//   DIR/machines/NAME/  a machine's configuration, disk and seed, until `ferry rm`
//   DIR/repositories/   the passwords for backups (host/backups/backup_target.h)
//   DIR/backed-up/      which machines with backups were removed (host/machines/removal_proof.h)
//   DIR/ssh/            ferry's own SSH key (host/machines/login.h)
//
// DIR is the first of these that applies: $FERRY_DATA_DIR, /var/lib/ferry for root,
// $XDG_DATA_HOME/ferry, ~/.local/share/ferry.
//
// Several hosts may share a home directory. So the last two belong to the host that DIR/host names,
// and each other host has a data directory of its own in DIR/hosts/ (docs/guide/hosts.md).
#pragma once

#include <limits.h>
#include <stdbool.h>

#include "base/error.h"

// Writes the path of an entry, such as "machines/web", to `out`, which has PATH_MAX bytes. Returns
// 0, or -errno with a message.
int data_dir_path(const char *entry, char *out, struct error *err);
// Whether another host has claimed the data directory in the user's home, whose path `top` returns.
bool data_dir_is_of_another_host(char top[PATH_MAX]);
// Checks a directory with data of machines. Another user who can write there could replace a
// machine's disk, or the commands of its SSH configuration. Takes away the right to read
// from other users, who could otherwise hold the directory's lock. Returns 0, even if the directory
// does not exist, or -errno with a message.
int data_dir_check_owner(const char *path, struct error *err);
// Creates a directory and those above it. Other users can't read them. Returns 0 or -errno; 0 if it
// exists.
int data_dir_create(const char *path);
