// Carries a machine's named snapshots over the control connection of its migration, before the
// first round (docs/internals/migration.md).
//
// A sandboxed machine can't open their files. So a helper process on each host does the work
// (host/snapshots/snapshot_transfer.h), and the two machines pass the helpers' messages on, each in
// one SNAPSHOTS frame. An empty frame says that a helper is still working.
#pragma once

#include "migrate/channel.h"
#include "migrate/send_rate.h"

enum { SNAPSHOT_DATA_LIMIT = 64 << 10, SNAPSHOT_MESSAGE_LIMIT = SNAPSHOT_DATA_LIMIT + 16 };

// The first byte of a message.
enum snapshot_message {
    // Between a machine and its own helper. These are never passed on.
    SNAPSHOT_HELPER_BEGIN = 1, // to the source's helper
    SNAPSHOT_HELPER_ERROR = 2, // from a helper: text
    SNAPSHOT_HELPER_MIGRATED = 3,
    SNAPSHOT_HELPER_NOT_MIGRATED = 4,
    // Between the helpers.
    SNAPSHOT_END = 16,       // the last message of each side
    SNAPSHOT_OFFER = 17,     // JSON: a snapshot. The answer is STORED or WANTED
    SNAPSHOT_WANTED = 18,    // its files follow, and then OFFER_END
    SNAPSHOT_FILE = 19,      // u64 size, u64 time, u8 starts as the parent's. The answer is WANTED
    SNAPSHOT_DATA = 20,      // u64 offset, bytes
    SNAPSHOT_ZEROS = 21,     // u64 offset, u64 length
    SNAPSHOT_FILE_END = 22,  // u32 CRC of the checksums of all contents
    SNAPSHOT_STORED = 23,    // the snapshot is durable
    SNAPSHOT_LIST_END = 24,  // the machine has no other snapshots. The answer is STORED
    SNAPSHOT_OFFER_END = 25, // the snapshot has no other files. The answer is STORED
};

struct snapshot_carrier {
    struct channel *channel;
    int helper;             // SOCK_SEQPACKET
    const char *peer;       // for messages: "the target"
    struct send_rate *rate; // counts and limits what is sent; may be NULL
    bool has_sent_end, has_received_end;
    uint64_t sent_ns, received_ns; // when the last frames went and came
    uint64_t message_ns;           // when a helper has last sent a message
};

// Passes messages on until both helpers have sent END. Returns 0 or -errno with a message.
int snapshot_carrier_run(struct snapshot_carrier *carrier, struct error *err);
// Sends a message without contents to a helper. Returns 0 or -errno. A dead helper isn't an error
// here, because the next read reports why it exited.
int snapshot_carrier_tell(int helper, enum snapshot_message message);
// Tells a helper the outcome, waits a while for its end, and closes *helper, unless that is 0.
void snapshot_carrier_finish(int *helper, bool has_migrated);
// Closes *helper without an outcome, unless it is 0. Snapshots that are complete stay.
void migration_helper_close(int *helper);
