// Lets a data directory be moved, copied, or restored at another path. Documents with absolute
// paths record their root: the directory of machines in which they were written.
#pragma once

#include <jansson.h>

#include "base/error.h"

// Notes the root in a document that is about to be saved.
void relocation_note_root(json_t *document, const char *root);
// Reads such a document, which has the keys of a machine's description, of a snapshot's record or
// of a restore's marker. Paths into the former data directory are rewritten to the current one.
// *document receives a new object. Returns 0, or -errno with a message: -ENOENT if there is no such
// file.
int relocation_read(const char *root, const char *path, json_t **document, struct error *err);
