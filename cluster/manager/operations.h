// Operations: changes that take a while, such as the start of a machine. Their state follows from
// the records of machines and hosts, so every host can tell it at any time. When one has ended,
// that is written into its record, because later changes would hide it. The manager does it, or a
// host before it tells a client. The manager also removes old ones.
#pragma once

#include <pthread.h>

#include "cluster/records/record_client.h"

// If there are more than OPERATIONS_KEPT, ended ones are kept for a shorter time, so that
// they can't fill the store.
enum { OPERATIONS_KEPT_HOURS = 24, OPERATIONS_KEPT = 10000 };

struct operation_status {
    enum operation_state state;
    int percent;                 // -1: not known
    char text[RECORD_TEXT_SIZE]; // what it is doing, or why it has failed or was cancelled
};

// Tells what has become of an operation. The view must not be older than its record.
struct operation_status operation_check(const struct record_view *view,
                                        const struct operation_record *operation);
// Writes that an operation has ended. A refusal means that its record has changed.
enum change_outcome operation_end(struct record_client *records, const struct record *record,
                                  const struct operation_status *status, struct error *err);

// ---- the manager's part ----

struct open_operation;

struct open_operations {
    pthread_mutex_t lock;        // guards these three
    struct open_operation *open; // in no order
    size_t count, capacity;
    // Only for the manager's thread.
    bool loading;                 // it reads all operations, page by page
    char after[RECORD_NAME_SIZE]; // the last one that it has read
    uint64_t loaded_at;           // CLOCK_BOOTTIME; 0: never
    uint64_t read, total;         // how many it has read so far, and there were the last time
};

void open_operations_init(struct open_operations *operations);
// An operation was written. Call it with each one that a watch reports, on any thread.
void open_operations_take(struct open_operations *operations, const struct record *record);
// Forgets all operations, because the manager has missed some, or is another host.
void open_operations_reset(struct open_operations *operations);
// Finds out which operations have ended.
void open_operations_check(struct open_operations *operations, const struct record_view *view,
                           uint64_t now);
// Then writes that, and removes old operations. It begins no change after `limit` (CLOCK_BOOTTIME),
// because the manager has other things to do.
void open_operations_step(struct open_operations *operations, struct record_client *records,
                          uint64_t now, uint64_t limit);
