// An index with which a member finds the records for a filtered watch (watch_filter.h), without
// visiting all records. All watches share the index. It is updated only when a watch starts, so it
// costs nothing in between.
//
// It may list more records than a filter needs, but never fewer. Records are not decoded for it.
#pragma once

#include <jansson.h>

#include "base/ids.h"
#include "cluster/store/state/mvcc.h"

enum { RECORD_NAMES_MAX = 24 }; // indexed strings per record; legitimate records have fewer

// All zero is an empty index. The sets are JSON objects, of which only the keys count.
struct filter_index {
    uint64_t revision; // the store's revision at the last update; 0: the index is empty
    json_t *by_name;   // maps each possible host name to the keys of the records that contain it
    // Keys that every filter must check: migrations, and records with too many strings.
    json_t *for_all;
    json_t *members; // names of the hosts that aren't known to be client hosts
};

// Updates the index to the store's present revision. Returns false if memory is short.
bool filter_index_update(struct filter_index *index, const struct mvcc *mvcc);
// Empties the index. Call this also when the store is replaced.
void filter_index_clear(struct filter_index *index);

// ---- what records say, without decoding them; a version may be NULL ----

// Whether the record contains the host's name. This is a text search, so it also matches a field
// that doesn't refer to a host.
bool stored_record_names(const struct mvcc_version *version, const char *host);
// Finds the next text that could be a host's name, from the offset `*at` on. Start with 0.
bool stored_record_next_name(const struct mvcc_version *version, size_t *at,
                             char name[NAME_LIMIT + 1]);
bool stored_owner_is_switching(const struct mvcc_version *owner);
bool stored_host_is_client(const struct mvcc_version *host);
