// The items that `ferry prune` deletes. Each owner of files runs the same checks twice, first to
// list its items and then to delete them, so an item must be both listed and still unused.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

struct prune_list {
    json_t *items;     // the caller's array of {kind, name, path, stored_bytes, state, error}
    bool is_confirmed; // false while listing
};

// Offers an unused item. Returns true if the caller should delete it now and call prune_record().
bool prune_offer(struct prune_list *list, const char *kind, const char *name, const char *path,
                 uint64_t bytes);
// Records the result of a deletion: 0, or -errno with a message in `why`.
void prune_record(struct prune_list *list, const char *path, int result, const struct error *why);
// Does both for the temporary file or tree `directory`/`entry`, if it exists and no process has an
// flock() on `directory`/`lock`. `lock` is NULL if the caller already holds the lock.
void prune_temporary(struct prune_list *list, const char *directory, const char *entry,
                     const char *lock);
// Returns the bytes that a file or tree occupies, without following symbolic links.
uint64_t prune_measure(int dir, const char *path);
