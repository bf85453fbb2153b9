// Files in ferryd's data directory that say which host it is.
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "base/ids.h"

// Writes a small file in the data directory atomically, with a message on failure. Add each new
// name to the list in host_directory.c, or the file survives `ferry cluster leave`.
int host_file_write(const char *directory, const char *name, const char *text, struct error *err);
bool host_file_exists(const char *directory, const char *name);
// A file that is missing is no error.
int host_file_remove(const char *directory, const char *name, struct error *err);

// The history of metrics, for the graphs of this host and its machines.
#define HOST_HISTORY_DIRECTORY "history"
#define HOST_HISTORY_FILE      "host" // the files of machines have their UUIDs as names

// This file is created before `ferry cluster leave` changes the store. It is removed when the host
// registers again. With it, a host whose records or member no longer exist knows that it has left.
#define HOST_LEAVING_FILE "leaving"
// This file marks the directory of a host that has left its cluster.
#define HOST_LEFT_FILE "left"
// If HOST_LEFT_FILE exists, removes the files that ferryd has made, and no others. Then the host
// can join a cluster again.
int host_left_clear(const char *directory, struct error *err);
// The file with the name that a host has in its cluster.
#define HOST_NAME_FILE "name"
// Reads the host's name, or "" if there is none, as after an upgrade.
int host_name_read(const char *directory, char name[NAME_LIMIT + 1], struct error *err);
