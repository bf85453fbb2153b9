// Which pieces of an arriving image are urgent: those that machines of this host have asked for,
// then those that earlier boots have read. Until a machine has asked for a piece, no piece is
// urgent, and rare pieces come first.
//
// The indices come from guests and other hosts, and aren't trusted. They only affect the order in
// which pieces are fetched.
#pragma once

#include "host/images/pieces.h"

// The caller provides the arrays, with an element for each piece, and keeps `have` up to date.
struct piece_order {
    uint32_t count;
    uint8_t *have, *is_asked;
    uint32_t *asked, asked_count; // the pieces that machines have asked for, oldest first
    uint64_t asked_bytes;         // bytes read so far from the file "asked"
    uint32_t boot[BOOT_PIECES_LIMIT], boot_count;
    uint32_t asked_next, boot_next; // all pieces before these positions have arrived
};

// Reads what is new in the file "asked" of the arriving image.
void piece_order_read_asked(struct piece_order *order, int fd);
// Adopts another host's list of the pieces needed to boot, unless a list is already known.
void piece_order_set_boot(struct piece_order *order, const uint8_t *bytes, size_t length);
// Writes up to IMAGE_OFFER_LIMIT indices (u32) whose bit in `wanted` is set. Returns the number of
// bytes written.
size_t piece_order_list_urgent(struct piece_order *order, const uint8_t *wanted, uint8_t *out);
// Appends the pieces that earlier boots have read to `asked`. The result is the boot list that this
// host passes on to other hosts.
void piece_order_add_boot(struct piece_order *order);
