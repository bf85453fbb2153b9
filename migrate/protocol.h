// The messages of a migration. docs/internals/migration.md shows their order.
//
// Connections: one for control, one to sixteen for data, all opened by the source; each starts with
// HELLO.
//
//   source                              target
//   HELLO (control)             ->
//                               <-      WELCOME or REFUSE
//   DESCRIBE, IMAGE...          ->
//   IMAGE...                    <->     FETCH                   for each missing read-only file
//                               <-      READY or REFUSE         the machine is built, nothing runs
//   DISK_PROBES                 ->
//                               <-      DISK_PROBES_SEEN        which disks are the same here, and
//                                                               which are new and want a copy
//   DISK_CHECK...               ->                              of read-only disks that aren't
//                               <-      DISK_SUMS
//   PING...                     ->                              if READY has offered that
//                               <-      PONG
//   SNAPSHOTS...                <->                             if READY has offered that
//   HELLO (data) each           ->                              no answer
//   HELLO (network) each        ->                              for each NIC of a `user` network;
//                               <-      NETWORK_KEY             then the relays get the connection
//   HELLO (commands)            ->                              with a port for ferry-guest;
//                               <-      NETWORK_KEY             then the hubs get the connection
//   DISK_COMPARE...             ->                              of new disks that don't start empty
//                               <-      DISK_MISSING
//   CHANGES...                  ->                              before each round, also the last
//   data: PAGES, ZERO, ROUND n  ->                              DISK_DATA, DISK_ZERO of new disks;
//                                                               PACKED has several of these
//   HELLO (data) each           ->                              more connections, during a round
//                               <-      WELCOME                 on that connection
//                               <-      PONG...                 while data arrives, after a PING
//                               <-      ROUND_DONE n            all data connections passed round n
//   ... machine frozen ...
//   DISK_CHECK                  ->                              of disks that carry no probe lock
//                               <-      DISK_SUMS
//   PAUSED                      ->
//   data: last round            ->
//   STATE                       ->
//                               <-      ROUND_DONE n
//                               <-      LOADED or REFUSE
//   ... disks flushed and unlocked, arbiter asked ...
//   COMMIT                      ->                              from its first byte it counts as
//   sent
//                               <-      STARTED or NOT_STARTED
//   NET_FRAMES...               ->                              that have waited at taps
//   RESULT                      ->
//
// Before COMMIT either side may send ABORT or REFUSE with a reason, or close its connections. After
// a lost connection the source asks with HELLO (query) of the same id: the answer is STARTED or
// NOT_STARTED, and final.
#pragma once

#include <stdint.h>

#include "base/bytes.h"

#define MIGRATE_MAGIC UINT64_C(0x4d59525245460a0d)

enum {
    MIGRATE_VERSION_MAJOR = 1, // another major is refused
    MIGRATE_VERSION_MINOR = 8, // a newer one only adds what the older side can do without
    MIGRATE_MINOR_OLDEST = 7,  // older peers are rejected
    MIGRATE_MINOR_FETCH = 8,   // of a source that responds to FETCH
    MIGRATE_ID_SIZE = 16,
    MIGRATE_STREAMS_LIMIT = 16,
    MIGRATE_TEXT_LIMIT = 600, // a message of struct error
    // Clusters whose contents one DISK_COMPARE describes, and the bytes of the key and of each
    // fingerprint (disk_fingerprint.h).
    MIGRATE_COMPARE_LIMIT = 4096,
    MIGRATE_COMPARE_KEY_SIZE = 4096,
    MIGRATE_FINGERPRINT_SIZE = 16,
    MIGRATE_TOKEN_SIZE = 65, // with the terminating zero
    MIGRATE_DESCRIPTION_LIMIT = 1 << 20,
    MIGRATE_STATE_LIMIT = 64 << 20,
    MIGRATE_IMAGE_CHUNK = 1 << 20,
    MIGRATE_RUN_LIMIT = 256,            // pages in one PAGES frame
    MIGRATE_DISK_POSITION_SIZE = 12,    // of disk and offset
    MIGRATE_DISK_DATA_LIMIT = 64 << 10, // bytes of a disk in one DISK_DATA or DISK_ZERO frame
    MIGRATE_DISK_ZERO_SIZE = 20,
    MIGRATE_NET_FRAMES_LIMIT = 256 << 10,
    MIGRATE_PACKED_LIMIT = 2 << 20, // bytes of a PACKED frame, and of the frames inside it
};

// What a target offers in READY. All offer SHORT_SWITCH and RESULT, which 0.4.0 sources check.
enum migrate_feature {
    MIGRATE_FEATURE_PACKED = 1 << 0,       // its host has libzstd
    MIGRATE_FEATURE_SHORT_SWITCH = 1 << 1, // PING, and STATE before the last ROUND_DONE
    MIGRATE_FEATURE_RESULT = 1 << 2,
    MIGRATE_FEATURE_ONE_PORT = 1 << 3, // all connections go to the port of the control connection
    MIGRATE_FEATURE_COMMAND = 1 << 4,  // it takes over a background command
};

enum migrate_frame {
    MIGRATE_HELLO = 1,
    MIGRATE_WELCOME = 2,
    MIGRATE_REFUSE = 3,      // string reason
    MIGRATE_DESCRIBE = 4,    // JSON
    MIGRATE_READY = 5,       // u16 port for data; optional: u8 takes snapshots, u8 features
    MIGRATE_IMAGE = 6,       // u8 which, u64 offset, bytes
    MIGRATE_PAGES = 7,       // u64 gpa, then the pages' bytes
    MIGRATE_ZERO = 8,        // u64 gpa, u64 pages
    MIGRATE_ROUND = 9,       // u32 number; u32 data connections, if more than DESCRIBE has named
    MIGRATE_ROUND_DONE = 10, // u32 number
    MIGRATE_STATE = 11,      // u32 last round, u8 running, machine state
    MIGRATE_LOADED = 12,
    MIGRATE_COMMIT = 13,
    MIGRATE_STARTED = 14,
    MIGRATE_NOT_STARTED = 15,      // string reason
    MIGRATE_ABORT = 16,            // string reason
    MIGRATE_COMING = 17,           // u64 gpa, u64 pages: a hint that only ferry 0.4.0 sends
    MIGRATE_DISK_PROBES = 18,      // u32 disks, each: u64 probe, 0 for none
    MIGRATE_DISK_PROBES_SEEN = 19, // u32 disks, each: u8, enum migrate_disk_state
    MIGRATE_DISK_CHECK = 20,       // u32 disk, u32 ranges, each: u64 offset, u32 length
    MIGRATE_DISK_SUMS = 21,        // u32 ranges, each: u32 CRC-32C
    MIGRATE_PAUSED = 22,    // u64 ns that have passed on the guest's clock when this frame arrives
    MIGRATE_DISK_DATA = 23, // u32 disk, u64 offset, bytes
    MIGRATE_DISK_ZERO = 24, // u32 disk, u64 offset, u64 length
    // u32 disk, u64 offset, u64 length; then nothing, if all of it is zero, or the key and the
    // fingerprint of each cluster of 4 KiB
    MIGRATE_DISK_COMPARE = 25,
    MIGRATE_DISK_MISSING = 26, // one bit for each of these clusters: it must be sent
    MIGRATE_SNAPSHOTS = 27,    // snapshot_carrier.h
    MIGRATE_NETWORK_KEY = 28,  // 32 bytes; the last frame of its connection
    MIGRATE_CHANGES = 29,      // u32 disk, u8 last one, a part of its map of changes
    MIGRATE_PACKED = 30,       // u32 size, zstd data: whole frames of a data connection
    MIGRATE_PING = 31,
    MIGRATE_PONG = 32,
    MIGRATE_RESULT = 33,     // result.h
    MIGRATE_FETCH = 34,      // u8 which; the response is IMAGE frames, the last of which is empty
    MIGRATE_NET_FRAMES = 40, // u32 NIC; each: u32 length, virtio header, Ethernet frame
};

enum migrate_disk_state {
    MIGRATE_DISK_UNMARKED, // the target doesn't see the source's probe lock
    MIGRATE_DISK_SAME,
    MIGRATE_DISK_NEW,     // an empty one, for a copy
    MIGRATE_DISK_SIMILAR, // the same, but this host may have some of the contents already
};

enum migrate_role {
    MIGRATE_ROLE_CONTROL = 0,
    MIGRATE_ROLE_DATA = 1,
    MIGRATE_ROLE_QUERY = 2,
    MIGRATE_ROLE_NETWORK = 3,
    MIGRATE_ROLE_COMMANDS = 4, // known to each target that accepts a port for ferry-guest
};

struct migrate_hello {
    uint16_t major, minor;
    uint8_t role; // enum migrate_role
    uint8_t id[MIGRATE_ID_SIZE];
    uint16_t index;                 // of a data connection; or a NIC's number
    char token[MIGRATE_TOKEN_SIZE]; // "" for none
};

void migrate_hello_encode(const struct migrate_hello *hello, struct byte_writer *w);
// False unless `data` is a complete HELLO with a known role. The caller checks the version.
bool migrate_hello_decode(struct migrate_hello *hello, const void *data, size_t length);
const char *migrate_frame_name(uint32_t type);
