// Lets a data directory be moved, copied, or restored at another path. Documents with absolute
// paths record their root: the directory of machines in which they were written.
//
// A machine's documents also record its name at the time, so they remain valid when `ferry rename`
// renames its directory.
//
// Functions return 0, or -errno with a message: -ENOENT if there is no such file.
#pragma once

#include <jansson.h>
#include <limits.h>

#include "base/error.h"
#include "base/ids.h"

// This file in a machine's directory contains "OLD NEW" until a rename has finished.
#define RENAME_MARKER "description.rename"

// The root of a document then and now. `then` is empty if it hasn't moved.
struct relocation {
    char then[PATH_MAX], now[PATH_MAX];
    const char *root; // borrowed from the caller of relocation_load()
    char old_name[NAME_LIMIT + 1], name[NAME_LIMIT + 1]; // `old_name` is empty if it is unchanged
};

// Whether an unfinished rename gave the machine this name. If so, writes its name before that.
bool relocation_find_rename(const char *root, const char *name, char old_name[NAME_LIMIT + 1]);
// Notes the root in a document that is about to be saved.
void relocation_note_root(json_t *document, const char *root);
// Reads such a document. *document receives a new object.
int relocation_load(const char *root, const char *path, json_t **document, struct relocation *moved,
                    struct error *err);
// Rewrites a path into the former data directory to the current one. *path may be NULL.
int relocation_apply(const struct relocation *moved, char **path, struct error *err);
// Both, for a machine's configuration, a snapshot's record or a restore's marker.
int relocation_read(const char *root, const char *path, json_t **document, struct error *err);
