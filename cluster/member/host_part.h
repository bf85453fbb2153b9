// One host's part of the records, for a watch with PROTOCOL_WATCH_PART. It has:
//
//   - the settings, the manager's record, the tenants, and the orders for the host
//   - each machine whose owner record or tombstone names the host, or that the host has asked for
//   - the host itself, the hosts that these machines name, and all that aren't known to be client
//     hosts, because they could fence it
//
// A host or machine enters the part with all its records, as they are at that revision. It never
// leaves it. So after each revision the client has all records of it, or knows nothing about it.
//
// Besides, the client hears which machines of the whole cluster are sending their memory.
#pragma once

#include <jansson.h>

#include "base/ids.h"
#include "cluster/member/part_index.h"

// Bytes of an owner record or a tombstone. No real one has so many, whatever its texts are.
enum { PART_RECORD_MAX = 16 << 10 };

struct host_part {
    char host[NAME_LIMIT + 1];
    json_t *hosts, *machines; // their names are the keys
    struct byte_writer marks; // a u16 for each name: see struct part_news
    bool has_state;           // host_part_write_state() has ended
    // The events are incomplete: the part is too large, memory was short, or a record can't be
    // decoded. The watch has to end.
    bool failed;
};

// Reads the rest of a request. The caller frees the part, also if this returns false.
bool host_part_decode(struct host_part *part, struct byte_reader *body);
void host_part_free(struct host_part *part);
// Returns the memory that its names need, roughly.
size_t host_part_bytes(const struct host_part *part);

// Writes the events that make up the present state, and returns their number. Call it first.
// It updates `index`, which belongs to this store.
uint32_t host_part_write_state(struct host_part *part, const struct mvcc *mvcc,
                               struct part_index *index, struct byte_writer *w);
// Writes the events that follow from a change, and returns their number.
uint32_t host_part_write_change(struct host_part *part, const struct mvcc *mvcc,
                                const struct mvcc_event *event, struct byte_writer *w);

// What the changes after a revision are about. A member finds that out once, and then searches the
// changes only for the few parts that they may concern.
struct part_news {
    bool for_all; // they may concern each part
    bool has_marks;
    uint8_t marks[(UINT16_MAX + 1) / 8]; // a bit for each name of a host or machine, by its hash
};

void part_news_read(struct part_news *news, const struct mvcc *mvcc, uint64_t after);
// Returns false if host_part_write_change() has nothing for these changes, besides the manager's
// record.
bool host_part_has_news(const struct host_part *part, const struct part_news *news);

// Writes one event of any watch. `kind` is STORE_PUT, STORE_DELETE, or in enum protocol_event.
void watch_event_encode(struct byte_writer *w, uint8_t kind, const struct mvcc_key *key,
                        const struct mvcc_version *version);
