// A transaction as a patch: the bytes in which it differs from the one before it on the same
// connection. A host's renewals differ in a few digits, so their patches have a tenth of the size.
//
// Both sides keep the body of the last REQUEST_TXN, the base. The member restores the whole body
// before it looks at a request, so a patch means exactly what the whole transaction would. A patch
// only fits the request whose id is one less. So no side can mistake which base is meant.
//
// A patch is a list of pairs: how many bytes stay, and the value of the byte after them.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { TXN_BASE_MAX = 512 };

struct txn_base {
    uint64_t id;   // of its request
    size_t length; // 0: there is none
    uint8_t body[TXN_BASE_MAX];
};

// Makes a request's body the base. After one that is too long there is none.
void txn_base_keep(struct txn_base *base, uint64_t id, const void *body, size_t length);
// Writes the patch for the request `id`, and returns its length. Returns -1 if the base doesn't
// fit, or if the patch would save nothing.
long txn_patch_make(const struct txn_base *base, uint64_t id, const uint8_t *body, size_t length,
                    uint8_t patch[TXN_BASE_MAX]);
// Changes the base to the body of the request `id`. Returns false if the patch doesn't fit. Then
// there is no longer a base.
bool txn_patch_apply(struct txn_base *base, uint64_t id, const uint8_t *patch, size_t length);
