// Which disk a file is a copy of, and which state of that disk it has
// (docs/internals/inventory.md).
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/ids.h"

enum { DISK_HISTORY_LIMIT = 16 };

// A copy gets a new state, which is a random number, whenever it starts to change independently of
// the file that it was copied from. Every disk starts in state 0, which isn't listed.
struct disk_identity {
    struct uuid uuid;                    // all zero: the disk has no identity yet
    uint32_t states[DISK_HISTORY_LIMIT]; // the history: the oldest first, the current state last
    unsigned state_count;
    // The user counts on this disk as on a file of their own: it began as such a file, has taken
    // the place of one, or the user has moved it. Even a copy that ferry has made is then only
    // deleted with its machine if the user agrees.
    bool needs_consent;
};

enum disk_relation { DISK_UNRELATED, DISK_SAME, DISK_OLDER, DISK_NEWER, DISK_DIVERGED };

bool disk_identity_is_set(const struct disk_identity *identity);
// Whether both have a UUID, and the same one.
bool disk_identity_same_disk(const struct disk_identity *a, const struct disk_identity *b);
// Returns the current state.
uint32_t disk_identity_state(const struct disk_identity *identity);
// Returns what `copy` is, compared with `other`. Copies whose common state has left the history
// count as diverged.
enum disk_relation disk_identity_compare(const struct disk_identity *copy,
                                         const struct disk_identity *other);

// Makes the identity of a new disk. Returns 0 or -errno with a message.
int disk_identity_create(struct disk_identity *identity, struct error *err);
// Adds a new state. A full history forgets the state `spare`, of which no copy will be left, or
// else its oldest state. Returns 0 or -errno with a message.
int disk_identity_advance(struct disk_identity *identity, uint32_t spare, struct error *err);

// Sets the keys "uuid", "history" and "needs_consent" of an object, as far as the disk has them.
void disk_identity_to_json(const struct disk_identity *identity, json_t *object);
// Reads these keys, which may be missing. Returns 0 or -EINVAL with a message.
int disk_identity_from_json(struct disk_identity *identity, const json_t *object,
                            struct error *err);
bool disk_identity_has_key(const char *key);
