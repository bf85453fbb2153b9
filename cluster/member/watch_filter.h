// The filter that selects one host's records, for a watch with PROTOCOL_WATCH_FILTERED. It passes:
//
//   - the settings, the manager's record, the tenants, the networks, and the host's image jobs
//   - each machine whose owner record or tombstone names the host, or that the host has asked for
//   - the host itself, the hosts that these machines name, and all hosts that aren't known to be
//     client hosts, because they could fence it
//
// When a host or machine is added to the filter, all its records are sent as of that revision.
// Nothing is ever removed from the filter. So after each revision, the client has either all
// records of a host or machine, or none.
//
// The client also learns which machines of the whole cluster are in the memory transfer of a live
// migration.
#pragma once

#include <jansson.h>

#include "base/ids.h"
#include "cluster/member/filter_index.h"

// Size limit of an owner record or a tombstone, in bytes. No legitimate record can reach it.
enum { FILTER_RECORD_MAX = 20 << 10 };
enum { FILTER_BITS = 4096 };

struct watch_filter {
    char host[NAME_LIMIT + 1];
    json_t *hosts, *machines; // sets of names
    uint8_t
        name_bits[FILTER_BITS / 8]; // a bit for each name, by its hash: see struct changed_names
    bool has_state;                 // watch_filter_write_state() has finished
    // The events are incomplete: the filter is too large, memory was short, or a record can't be
    // decoded. The watch has to end.
    bool failed;
};

// Reads the rest of a request. The caller frees the filter, even if this returns false.
bool watch_filter_decode(struct watch_filter *filter, struct byte_reader *body);
void watch_filter_free(struct watch_filter *filter);
// Returns the approximate memory use of the filter's names.
size_t watch_filter_bytes(const struct watch_filter *filter);

// Writes the events that make up the current state, and returns their number. Call it before
// watch_filter_write_change(). It updates `index`, which belongs to this store.
uint32_t watch_filter_write_state(struct watch_filter *filter, const struct mvcc *mvcc,
                                  struct filter_index *index, struct byte_writer *w);
// Writes the events that follow from a change, and returns their number.
uint32_t watch_filter_write_change(struct watch_filter *filter, const struct mvcc *mvcc,
                                   const struct mvcc_event *event, struct byte_writer *w);

// The hosts and machines that a batch of changes affects. A member computes this once, so that each
// watch only reads the changes that may match its filter.
struct changed_names {
    struct changed_names_item {
        uint64_t revision;
        uint16_t bit; // the hash of a name; FILTER_BITS: matches all filters
    } *items;         // the caller frees them
    size_t count, capacity;
};

// Reads the changes after a revision. Returns false if they are compacted, or if out of memory.
bool changed_names_read(struct changed_names *changed, const struct mvcc *mvcc, uint64_t after);
// Returns the first revision from `from` on for which watch_filter_write_change() may write
// something, or UINT64_MAX. Changes of the manager's record don't count.
uint64_t watch_filter_next_change(const struct watch_filter *filter,
                                  const struct changed_names *changed, uint64_t from);

// Writes one event of any watch. `kind` is STORE_PUT, STORE_DELETE, or in enum protocol_event.
void watch_event_encode(struct byte_writer *w, uint8_t kind, const struct mvcc_key *key,
                        const struct mvcc_version *version);
