// A copy of all keys under a prefix in etcd. It is read once, and then kept up to date by one
// watch.
#pragma once

#include "cluster/store/etcd/etcd.h"
#include "cluster/store/state/state_machine.h"

enum { ETCD_PAGE_KEYS = 1000 };

// A change of the keys: its revision, and its unique random tag (etcd_txn.h). 0: unknown.
struct etcd_change {
    uint64_t revision, tag;
};

struct etcd_copy {
    // Set by the owner.
    struct etcd *etcd;
    const char *prefix;
    uint64_t history;               // revisions of history to load
    struct state_machine **machine; // the copy
    void (*changed)(void *context); // after changes were applied
    // Called after all keys were read. The owner adopts `machine` as its state machine, or returns
    // false.
    bool (*replaced)(void *context, struct state_machine *machine);
    void *context;

    bool loaded;
    bool reading;                 // a request is under way
    struct state_machine *filled; // the new copy, until it has all changes up to `target`
    bool complete;                // `filled` has all keys as of `through`
    struct etcd_change target;
    uint64_t through;                // etcd's revision up to which the copy is complete
    unsigned page;                   // keys per page; reduced if they are large
    uint8_t next[STORE_KEY_MAX + 1]; // where the next page starts
    size_t next_length;
    struct etcd_call *watch;
    uint64_t watches;          // number of watches started
    json_t *parts;             // the events of an answer that isn't complete yet
    struct etcd_change joined; // the watch must deliver this change first; 0: done
    uint64_t again;            // no new attempt before this tick
    uint64_t expected;         // the newest revision that etcd is known to have
    uint64_t behind;           // the tick since which expected events have been overdue
    char fault[300];           // why the keys can't be read, or ""
};

// Starts the read or the watch, unless it is running. `second` is the number of ticks in a second.
void etcd_copy_tick(struct etcd_copy *copy, uint64_t now, uint64_t second);
// Notes that etcd has a change with this revision. If the watch doesn't deliver the change, it is
// restarted at another endpoint, because its etcd member may be cut off from the others.
void etcd_copy_expect(struct etcd_copy *copy, uint64_t revision);
// Returns the last change from the answer to etcd_change_request(), or 0.
struct etcd_change etcd_copy_change_in(const char *prefix, const json_t *answer);
// Returns the last change that ferry has made, according to etcd_change_key(). The copy's revision
// may be higher if other programs have changed keys in etcd.
struct etcd_change etcd_copy_last_change(const struct mvcc *mvcc);
// Whether the copy's history includes this change. Also true if the history doesn't go back that
// far.
bool etcd_copy_follows(const struct mvcc *mvcc, struct etcd_change change);
// Reads all keys again. The reason is for the log.
void etcd_copy_again(struct etcd_copy *copy, const char *reason);
// Call it after etcd_close().
void etcd_copy_free(struct etcd_copy *copy);
