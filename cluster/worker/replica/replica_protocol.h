// The protocol between the sender and the receiver of a replica (docs/internals/replication.md).
//
// A frame is u32 type, u32 file, u64 offset and u64 length, little-endian, followed by `length`
// bytes unless noted below. The receiver's log consists of the same frames. `file` is the index of
// a disk in the configuration, REPLICA_VARIABLES, or REPLICA_FIRST_FILE plus an index into the
// job's "files" (replica_job.h).
//
// Functions with `err` return 0, or -errno with a message.
#pragma once

#include <jansson.h>

#include "base/bytes.h"
#include "base/tls/tls_stream.h"
#include "vmm/config/machine_config.h"

enum {
    REPLICA_VERSION = 1,
    REPLICA_HEADER_SIZE = 24,
    REPLICA_PAYLOAD_LIMIT = 512 << 10,
    REPLICA_VARIABLES = MACHINE_DISKS_LIMIT,
    REPLICA_FIRST_FILE,
    // The current and the next configuration can each have disks, a kernel and an initrd.
    REPLICA_FILES_LIMIT = REPLICA_FIRST_FILE + 2 * (MACHINE_DISKS_LIMIT + 2),
};
_Static_assert(REPLICA_FILES_LIMIT < 64, "sets of files are bit masks in JSON integers");

enum replica_frame_type {
    // JSON requests, which are answered with REPLICA_REPLY.
    REPLICA_HELLO = 1, // {version, machine, epoch, contents}
    REPLICA_BEGIN,     // starts an update; see replica_files_begin()
    REPLICA_COMMIT,    // completes it; see replica_files_commit()
    REPLICA_REPLY,     // JSON. If it has "error", the receiver ignores all further frames
    REPLICA_DATA,
    REPLICA_ZERO,         // no payload: the range reads as zeroes
    REPLICA_KEY,          // for disk_fingerprint()
    REPLICA_COMPARE,      // no payload: asks for the range's REPLICA_FINGERPRINTS
    REPLICA_FINGERPRINTS, // one for each block
    REPLICA_UNCHANGED,    // no payload: the replica was still exact at the time `offset` (ms)
};

struct replica_frame {
    uint32_t type, file;
    uint64_t offset, length;
};

void replica_frame_encode(const struct replica_frame *frame, uint8_t out[REPLICA_HEADER_SIZE]);
struct replica_frame replica_frame_decode(const uint8_t bytes[REPLICA_HEADER_SIZE]);
// Returns the number of bytes that follow the header. Check it against REPLICA_PAYLOAD_LIMIT.
uint64_t replica_frame_payload(const struct replica_frame *frame);

// Initialize with {.stream.fd = -1}.
struct replica_link {
    struct tls_stream stream;
    struct tls_credentials *credentials; // NULL without TLS
    struct byte_writer output;
    uint64_t sent_bytes;
    uint8_t payload[REPLICA_PAYLOAD_LIMIT]; // of the last frame that was received
};

// Sets up a connected link. `job` has "certificate", "key_file" and "ca" if the cluster uses TLS.
int replica_link_secure(struct replica_link *link, const json_t *job, bool is_server,
                        struct error *err);
// Checks the other side against the job's "peer".
int replica_link_check_peer(const struct replica_link *link, const json_t *job, struct error *err);
// Closes the connection. The link can be used again.
void replica_link_close(struct replica_link *link);

// Queues a frame. `payload` may be NULL if it has none.
void replica_link_queue(struct replica_link *link, struct replica_frame frame, const void *payload);
// Queues a frame with JSON, of which it takes ownership.
void replica_link_queue_json(struct replica_link *link, enum replica_frame_type type, json_t *json);
int replica_link_flush(struct replica_link *link, struct error *err);
// Sends what is queued, and then waits for a frame. `deadline_ns` is as for tls_stream_read().
int replica_link_receive(struct replica_link *link, struct replica_frame *frame,
                         uint64_t deadline_ns, struct error *err);
