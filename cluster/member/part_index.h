// Where a member finds the records of a host's part (host_part.h), without visiting all records.
// All watches share the index. It follows the store only when a watch begins, so it costs nothing
// in between.
//
// It may list more records than a part needs, but never fewer. Records are not decoded for it.
#pragma once

#include <jansson.h>

#include "base/ids.h"
#include "store/state/mvcc.h"

enum { RECORD_NAMES_MAX = 24 }; // texts in one record; real ones have fewer

// All zero is an empty index. The sets are JSON objects, of which only the keys count.
struct part_index {
    uint64_t revision; // of the store; 0: empty
    json_t *by_name;   // for each text that could be a host's name: the set of keys that have it
    json_t *for_all;   // keys that each part has to check: migrations, and unusually many texts
    json_t *members;   // names of the hosts that aren't known to be client hosts
};

// Makes the index that of the store's present revision. Returns false if memory is short.
bool part_index_update(struct part_index *index, const struct mvcc *mvcc);
// Empties it. Call this also when the store is replaced.
void part_index_clear(struct part_index *index);

// ---- what records say, without decoding them; a version may be NULL ----

// This may also be true for a record that has the name in another field.
bool stored_record_names(const struct mvcc_version *version, const char *host);
// Finds the next text that could be a host's name, from the offset `*at` on. Begin with 0.
bool stored_record_next_name(const struct mvcc_version *version, size_t *at,
                             char name[NAME_LIMIT + 1]);
bool stored_owner_is_switching(const struct mvcc_version *owner);
bool stored_host_is_client(const struct mvcc_version *host);
