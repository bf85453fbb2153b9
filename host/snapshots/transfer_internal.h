// Shared by the two sides of snapshot_transfer.h. Functions return 0, or -errno with a message in
// the link's `err`.
#pragma once

#include "host/snapshots/snapshot_source.h"
#include "host/snapshots/snapshot_transfer.h"
#include "migrate/snapshot_carrier.h"

struct transfer_link {
    int socket;
    struct error err;
    uint8_t message[SNAPSHOT_MESSAGE_LIMIT]; // the last message received
    struct byte_reader contents;             // reads the contents of `message`
    uint64_t *measured; // unless NULL, messages are only added to this byte count
};

int transfer_send(struct transfer_link *link, enum snapshot_message kind, const void *contents,
                  size_t length);
// Returns the kind of the next message, or 0 if the machine has closed its socket.
int transfer_receive(struct transfer_link *link);
int transfer_expect(struct transfer_link *link, enum snapshot_message kind);
// Fails because the other host has sent `what`.
int transfer_refuse(struct transfer_link *link, const char *what);
// Reports the link's error to the machine.
void transfer_report(struct transfer_link *link);
// Like snapshots_lock(), but waits a while for another command. Returns the descriptor.
int transfer_lock(struct transfer_link *link, const struct snapshot_home *home);

// Returns the ID that identifies a snapshot on all hosts, from its record or its entry of a list.
json_t *transfer_id_of(const json_t *snapshot);
// Opens the parent's writable disk with this number, on which incremental data is based. Returns
// the disk's description, or NULL with a message.
const struct disk_config *transfer_open_parent_disk(const struct snapshot_source *parent,
                                                    unsigned number, struct block_reader *reader,
                                                    struct error *err);

// The file TRANSFER_NOTES among the snapshots has lists of IDs. "sent": the snapshots that the
// machine took along when it left. "stale": those that it has come back without. "removed",
// which may be missing: the latest ones that the user has removed from the machine, on any host.
// "arrived", which may be missing, too: those that the machine has brought to this host.
#define TRANSFER_NOTES ".transfer"
// Returns a new object that has the lists "sent" and "stale".
json_t *transfer_read_notes(int snapshots);
bool transfer_is_noted(const json_t *notes, const char *list, const json_t *snapshot);
// Adds a snapshot to "removed", if snapshots of the machine have ever migrated. After a failure,
// other hosts keep their copies.
void transfer_note_removal(int snapshots, const char *name);

// One snapshot that arrives (receive_files.c).
struct receive_files {
    struct transfer_link *link;
    const struct machine_config *config;  // the incoming machine's configuration
    const struct snapshot_source *parent; // NULL: none
    const json_t *offer;
    int snapshots;
    uint64_t *allowance; // bytes that may still be stored
};
// Receives the snapshot into the empty `directory`, checks it, and makes it durable.
int receive_files_run(const struct receive_files *files, const char *directory);
