// Sends RAM in rounds over 1 to 16 data connections, with one thread for each.
//
// A round is a set of pages. The threads claim pieces of 2 MiB from it, so each page is sent on one
// connection. When the set is empty, every connection sends the barrier ROUND. The caller starts
// the next round only after the target has confirmed the last one, so a page is in flight at most
// once.
//
// The dirty bits of a piece's pages are cleared just before the piece is read. So a page that the
// guest writes before its turn is sent only once.
//
// Two kinds of pages are never sent: pages that the guest has not touched, and zero pages that are
// zero on the target already. vmm/used_pages.h knows which pages were touched.
#pragma once

#include <stdint.h>

#include "base/error.h"
#include "migrate/channel.h"
#include "migrate/disk_sender.h"
#include "vmm/dirty_log.h"

struct ram_sender;

struct ram_sender_totals {
    uint64_t bytes;       // on the wire, frames and disks included
    uint64_t plain_bytes; // the same before compression
    uint64_t pages;       // sent with their contents
    uint64_t zero_pages;  // sent as zero
    uint32_t round;       // the current or last one; 0 before the first
    uint64_t left;        // bytes of RAM that this round, or a later one, has yet to send
};

struct ram_sender_options {
    struct dirty_log *log; // the sender clears it during rounds; NULL for none
    uint64_t bandwidth;    // of all connections together, in bytes per second; 0 = no limit
    bool may_pack;         // the target understands PACKED
    uint64_t round_trip_ns;
    // Opens one more connection, or returns NULL. With this function, the sender uses as many
    // connections as raise the rate (stream_policy.h). ram_sender_round() calls it, until it fails.
    struct channel *(*open_stream)(void *opaque, unsigned index);
    void *opaque;
};

// `channels` must be connected and outlive the sender, as `disks` (NULL for none).
int ram_sender_start(struct ram_sender **sender, struct guest_memory *memory,
                     struct disk_sender *disks, struct channel *channels, unsigned count,
                     const struct ram_sender_options *options, struct error *err);
// Sends what changed on the disks, the set and the barrier on every connection. Returns when the
// kernel has accepted the last byte. `capped` false ignores the bandwidth limit, for the switch.
// Fails if a connection failed or ram_sender_cancel() was called.
int ram_sender_round(struct ram_sender *sender, const struct page_bitmap *pages, uint32_t round,
                     bool capped, struct error *err);
// Reports for how many ns the link was still busy with the last round after ram_sender_round() had
// returned. Call it between rounds.
void ram_sender_note_drain(struct ram_sender *sender, uint64_t ns);
// How many connections carry data. Call it between rounds.
unsigned ram_sender_active_streams(const struct ram_sender *sender);
// Any thread. The numbers need not match each other exactly.
struct ram_sender_totals ram_sender_totals(const struct ram_sender *sender);
// Returns how many bytes the target's TCP has acknowledged; 0 for other transports. Any thread may
// call it.
uint64_t ram_sender_acknowledged_bytes(struct ram_sender *sender);
// Any thread. Makes the current round fail soon; the caller must also shut down the channels.
void ram_sender_cancel(struct ram_sender *sender);
// Stops the threads. NULL is allowed.
void ram_sender_stop(struct ram_sender *sender);
