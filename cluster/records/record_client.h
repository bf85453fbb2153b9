// A client of the store that reads and writes records. Its calls block, so it is for threads that
// can wait. Each thread has its own.
#pragma once

#include <stdatomic.h>
#include <time.h>

#include "base/files/file_stamp.h"
#include "cluster/records/view.h"
#include "cluster/store/client/client.h"

struct json_t;

struct record_client {
    const char *local; // the address that is tried first; may be NULL
    const char *certificate, *key, *ca;
    uint64_t timeout_ns;
    const atomic_long *clock_offset; // common_clock.offset_ms of this host; may be NULL
    bool stale;                      // allow stale reads, which a member answers without a leader
    // record_client_read() and record_client_watch() leave out the hosts' renewals. The leader
    // would have to send each of them to each host.
    bool without_renewals;
    bool patches;                        // see store_client_use_patches()
    bool allows_detours;                 // see store_client_allow_detours()
    struct store_route *route;           // see store_client_follow_route(); may be NULL
    struct file_stamp certificate_stamp; // a change causes a reconnect
    char addresses[2048];
    struct store_client *client;
    uint64_t oldest; // after -ENODATA: the oldest revision that can be read
};

void record_client_close(struct record_client *records);
// Returns the time for record_view.time_ms: this host's time, or the common clock's if the two are
// far apart.
uint64_t record_client_time_ms(const struct record_client *records);
// Sets the addresses for later connections.
void record_client_set_addresses(struct record_client *records, const char *addresses);
// Learns the members' addresses from a view, in case the local member doesn't answer.
int record_client_learn(struct record_client *records, const struct record_view *view,
                        struct error *err);

// The functions that read are linearizable, and return records as of one revision. They fail with
// -EAGAIN if the store doesn't answer or has no leader. They also fail if a record can't be
// decoded, because otherwise it would seem not to exist.

// Reads everything that a view holds.
int record_client_read(struct record_client *records, struct record_view *view, struct error *err);
// Reads about `limit` machines that follow the UUID `after`, or the first ones if it is "", and all
// else that a view holds. If there are `more`, the next page starts after `last`.
int record_client_read_page(struct record_client *records, const char *after, unsigned limit,
                            struct record_view *view, char last[UUID_TEXT_SIZE], bool *more,
                            struct error *err);
// Reads the settings, one machine by its name (record_name_of()) or UUID, and the hosts that its
// owner record names.
// The view has no machine if there is none.
int record_client_read_machine(struct record_client *records, const char *name,
                               struct record_view *view, struct error *err);
// Reads what an arbiter needs (cluster/agent/agent.h): the records of one machine and its owner,
// and the status of the hosts that they name.
int record_client_read_owner(struct record_client *records, const char *uuid,
                             struct record_view *view, struct error *err);
// Adds these records to the view, as far as they exist. A dozen of them take one request. Records
// later in the list are at least as new as earlier ones.
int record_client_read_some(struct record_client *records, const struct record_key *keys,
                            size_t count, struct record_view *view, struct error *err);
// Reads one record. If it doesn't exist, `record->value.mod` is 0. The caller releases the value.
int record_client_get(struct record_client *records, enum record_kind kind, const char *name,
                      struct record *record, struct error *err);
// Finds the revision in which a record was created, or 0 if the record doesn't exist. Returns 0 or
// -errno with a message.
int record_client_find_creation(struct record_client *records, enum record_kind kind,
                                const char *name, uint64_t *revision, struct error *err);
// Reads records of one kind in the order of their names, from the one after `after` on, and up to
// `limit` of them. Calls `take` for each, which then owns its strings, and can stop the listing
// with an error. `written_ms` is the time of the last change. Sets `more` if there are further
// ones.
int record_client_list(struct record_client *records, enum record_kind kind, const char *after,
                       unsigned limit,
                       int (*take)(void *context, struct record *record, uint64_t written_ms),
                       void *context, bool *more, struct error *err);
// Reads the keys of a kind in their order, as of `revision` (0: the current one). `take` gets each
// of them. It returns 0, or 1 to end, or a negative errno with a message. Returns -ENODATA if that
// revision was compacted.
typedef int record_taker(void *opaque, const struct store_key_value *kv, struct error *err);
int record_client_scan(struct record_client *records, enum record_kind kind, uint64_t revision,
                       record_taker *take, void *opaque, struct error *err);
// Visits the records of a kind in the order of their names, from `from` up to, but not including,
// `to` ("": to the last one), as of `revision` (0: the current one). `visit` returns 0, or 1 to end
// the visit, or a negative errno with a message.
int record_client_visit(struct record_client *records, enum record_kind kind, const char *from,
                        const char *to, uint64_t revision,
                        int (*visit)(void *opaque, const struct record *record, struct error *err),
                        void *opaque, struct error *err);
// Removes the first records of a kind, in the order of their names, if there are more than `keep`:
// up to 1,000 in one call. Returns 1 if there are further ones to remove, else 0 or an error.
int record_client_trim(struct record_client *records, enum record_kind kind, unsigned keep,
                       struct error *err);
// Reads a revision that the store had at some time during the call.
int record_client_revision(struct record_client *records, uint64_t *revision, struct error *err);

// Watches all records from the revision `from` on. The caller closes *client. Normally that is a
// new connection to this host's member, and the watch reports its progress automatically. With
// `without_renewals`, the watch takes over the connection of `records`, and reports progress only
// after store_client_ask_progress().
int record_client_watch(struct record_client *records, uint64_t from, struct store_client **client,
                        struct error *err);
// Starts a filtered watch of one host's records (cluster/member/watch_filter.h) from now on, and
// takes over the connection of `records`. `machines` is an array of UUIDs, or NULL. `state` gets
// the current records as a frame of the watch. Returns -EINVAL if the host has to watch all records
// instead.
int record_client_watch_filtered(struct record_client *records, const char *host,
                                 const struct json_t *machines, struct store_client **client,
                                 struct byte_reader *state, struct error *err);

// Decodes a key and value of the store, and adds the record to a view.
int record_view_take(struct record_view *view, const struct store_key_value *kv, struct error *err);

// Sets `revision` if the change was committed, and `err` if its outcome is unknown.
enum change_outcome record_client_commit(struct record_client *records, const struct change *change,
                                         uint64_t *revision, struct error *err);
// Commits changes that may be carried out in any order, all at the same time. Each has its own
// comparisons, and its own outcome.
void record_client_commit_all(struct record_client *records, const struct change *changes,
                              size_t count, enum change_outcome *outcomes);

// Records that the computer at `address` was started with a copy of a host's disk, and was refused.
// The same address is recorded at most once a minute. Returns 0 or a negative errno.
int record_client_report_copy(struct record_client *records, const char *host, const char *address,
                              struct error *err);
