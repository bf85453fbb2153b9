// Fingerprints of blocks, by which both sides of a migration find out what the target has of a
// disk already (source_difference.c).
//
// The key is random and made for each migration. So whatever a guest has written, two different
// blocks have the same fingerprint only with a probability of 2^-64. This is the function NH of
// the message authentication code VMAC, applied to one disk block. It is as fast as memory.
#pragma once

#include <stdint.h>

#include "devices/block/block_changes.h"
#include "migrate/protocol.h"

_Static_assert((int)MIGRATE_COMPARE_KEY_SIZE == (int)DIRTY_BLOCK_SIZE,
               "NH needs a key for each byte");

// Writes the fingerprint of a whole block to `out`. A disk's last block is filled with zeroes.
void disk_fingerprint(const uint8_t key[MIGRATE_COMPARE_KEY_SIZE],
                      const uint8_t block[DIRTY_BLOCK_SIZE], uint8_t out[MIGRATE_FINGERPRINT_SIZE]);
