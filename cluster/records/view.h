// A view holds all records of hosts and machines as the store had them at one revision. It joins
// records by host name and by machine UUID.
//
// Decisions that are based on a view must compare the revisions of the records in it, because the
// store may have changed since. A thread that reads successive views never goes back to an older
// view.
#pragma once

#include <jansson.h>

#include "cluster/records/records.h"

#define UNREADABLE_REASON                                                                          \
    "its record is corrupt or requires a newer ferry version (see `ferry cluster status`)"

// A record that doesn't exist has `mod` 0.
struct host_entry {
    char name[NAME_LIMIT + 1];
    struct host_record host;
    struct host_status_record status;
    struct renewal_record renewal;
    struct host_copy_record copy;
    bool is_unreadable; // see `marks_unreadable`
};

struct machine_entry {
    char uuid[UUID_TEXT_SIZE];
    struct machine_record machine;
    struct owner_record owner;
    struct state_record state;
    struct tombstone_record tombstone;
    bool is_unreadable; // see `marks_unreadable`
};

struct tenant_entry {
    char name[NAME_LIMIT + 1];
    struct tenant_record tenant;
};

struct network_entry {
    char name[NAME_LIMIT + 1];
    struct network_record network;
};

struct record_view {
    uint64_t revision;
    // The timestamp (CLOCK_REALTIME) for usage accounting in changes based on this view (usage.h).
    // The caller sets it just before each step. 0: no accounting.
    uint64_t time_ms;
    // Reading fails at a record that can't be decoded, so no decision takes it for a missing one. A
    // list sets this flag to get a marked entry instead.
    bool marks_unreadable;
    struct settings_record settings;
    struct manager_record manager;
    struct overload_record overload;
    struct host_entry *hosts; // sorted by name
    size_t host_count, host_capacity;
    struct machine_entry *machines; // sorted by UUID
    size_t machine_count, machine_capacity;
    struct tenant_entry *tenants; // sorted by name
    size_t tenant_count, tenant_capacity;
    struct network_entry *networks; // sorted by name
    size_t network_count, network_capacity;
};

void record_view_init(struct record_view *view);
void record_view_free(struct record_view *view);
// Removes all records, but keeps the memory for the next ones.
void record_view_clear(struct record_view *view);
// Adds or replaces a record, and takes ownership of its strings. The order doesn't matter. Records
// of kinds that a view doesn't hold are released. Returns 0 or -ENOMEM.
int record_view_add(struct record_view *view, struct record *record);
// Marks the host or machine of a record that can't be decoded. A machine without a readable name is
// named by its UUID. Returns 0 or -ENOMEM.
int record_view_mark_unreadable(struct record_view *view, const struct record_key *key);
// Removes a record, and its entry if no other record is left in it.
void record_view_remove(struct record_view *view, const struct record_key *key);
// Applies a change that was committed at `revision`, and copies its strings. Returns 0 or -ENOMEM.
int record_view_apply(struct record_view *view, const struct change *change, uint64_t revision);

// Adds copies of all records except machines to a view that has none of them. If `host` isn't NULL,
// only that host's facts are copied. Returns 0 or -ENOMEM.
int record_view_copy_hosts(struct record_view *to, const struct record_view *from,
                           const char *host);
// Adds copies of a machine's records. Returns 0 or -ENOMEM.
int record_view_copy_machine(struct record_view *to, const struct machine_entry *machine);

// These return NULL if there is no such entry.
const struct host_entry *record_view_host(const struct record_view *view, const char *name);
const struct machine_entry *record_view_machine(const struct record_view *view, const char *uuid);
const struct tenant_entry *record_view_tenant(const struct record_view *view, const char *name);
const struct network_entry *record_view_network(const struct record_view *view, const char *name);
// Returns the machines whose UUIDs are the keys of `set`, as a NULL-terminated array in the view's
// order. The caller frees the array. Returns NULL if out of memory.
const struct machine_entry **record_view_select(const struct record_view *view, json_t *set);
// Returns the index of the first machine after this UUID, for lists that are read in pages.
size_t record_view_machines_after(const struct record_view *view, const char *uuid);

// Returns a host that doesn't support `format` (a FORMAT_* version) yet, or NULL if they all do.
// Hosts that were declared dead don't count.
const struct host_entry *record_view_outdated_host(const struct record_view *view, uint32_t format);

// Whether the incarnation of the owning host is over. False for OWNER_NONE.
bool record_view_owner_is_over(const struct record_view *view, const struct owner_record *owner);
// Whether the owner's process has certainly stopped. This is so if the incarnation is over and the
// process had a deadline, or if an operator has declared the host dead. False for OWNER_NONE.
bool record_view_owner_has_stopped(const struct record_view *view,
                                   const struct owner_record *owner);

// Whether the host's last renewal is older than a lease, by `time_ms` of the view. Clocks can be
// wrong, so this is a hint for operators, not a proof.
bool record_view_renewal_is_old(const struct record_view *view, const struct host_entry *host);

// Finds the index of `name`, or where to insert it. The entries have `size` bytes each, start with
// their names, and are sorted by them.
size_t record_view_search(const void *entries, size_t count, size_t size, const char *name,
                          bool *found);
// Whether this change of an owner record lets a guest run that a lost change may have started on
// another host (docs/internals/leases.md#when-etcd-loses-changes).
bool owner_change_starts_guest(const struct owner_record *before, const struct owner_record *after);
