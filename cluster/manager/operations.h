// Operations: changes that take a while, such as the start of a machine. Their state follows from
// the records of machines and hosts, so every host can compute it at any time. When an operation
// ends, the result is stored in its record, because later changes would obscure it. Either the
// manager stores the result, or a host that is about to report it to a client. The manager also
// removes old operations.
#pragma once

#include <pthread.h>

#include "cluster/records/record_client.h"

// If there are more than OPERATIONS_KEPT, finished operations are kept for a shorter time, so that
// they can't fill the store.
enum { OPERATIONS_KEPT_HOURS = 24, OPERATIONS_KEPT = 10000 };

struct operation_status {
    enum operation_state state;
    int percent;                 // -1: not known
    bool has_cut_power;          // as in struct operation_record
    char text[RECORD_TEXT_SIZE]; // what it is doing, or why it has failed or was canceled
};

// Computes an operation's status. The view must not be older than the operation's record.
struct operation_status operation_check(const struct record_view *view,
                                        const struct operation_record *operation);
// Writes that an operation has finished. A refusal means that its record has changed.
enum change_outcome operation_end(struct record_client *records, const struct record *record,
                                  const struct operation_status *status, struct error *err);

// ---- the manager's part ----

struct open_operation;

struct open_operations {
    pthread_mutex_t lock;        // guards these three
    struct open_operation *open; // unordered
    size_t count, capacity;
    // Only for the manager's thread.
    bool loading;                 // all operations are being read, page by page
    char after[RECORD_NAME_SIZE]; // the last operation read
    uint64_t loaded_at;           // CLOCK_BOOTTIME; 0: never
    uint64_t read, total;         // operations read so far, and their total in the previous pass
};

void open_operations_init(struct open_operations *operations);
// Notes a written operation. Call this for each operation that a watch reports, on any thread.
void open_operations_take(struct open_operations *operations, const struct record *record);
// Forgets all operations, because changes were missed, or another host is the manager.
void open_operations_reset(struct open_operations *operations);
// Finds out which operations have finished.
void open_operations_check(struct open_operations *operations, const struct record_view *view);
// Stores the results that open_operations_check() has found, and removes old operations. It starts
// no change after `limit` (CLOCK_BOOTTIME), because the manager has other things to do.
void open_operations_step(struct open_operations *operations, struct record_client *records,
                          uint64_t now, uint64_t limit);
