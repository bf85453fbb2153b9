#include "cluster/store/client/txn_patch.h"

#include <string.h>

void txn_base_keep(struct txn_base *base, uint64_t id, const void *body, size_t length)
{
    base->id = id;
    base->length = length <= TXN_BASE_MAX ? length : 0;
    if (base->length)
        memcpy(base->body, body, length);
}

static bool txn_base_precedes(const struct txn_base *base, uint64_t id)
{
    return base->length && base->id + 1 == id;
}

long txn_patch_make(const struct txn_base *base, uint64_t id, const uint8_t *body, size_t length,
                    uint8_t patch[TXN_BASE_MAX])
{
    size_t size = 0, next = 0; // the first byte that the patch hasn't passed
    if (!txn_base_precedes(base, id) || base->length != length)
        return -1;
    for (size_t i = 0; i < length; i++) {
        if (body[i] == base->body[i] && i - next < UINT8_MAX)
            continue;
        if (size + 2 >= length)
            return -1;
        patch[size++] = (uint8_t)(i - next);
        patch[size++] = body[i];
        next = i + 1;
    }
    return (long)size;
}

bool txn_patch_apply(struct txn_base *base, uint64_t id, const uint8_t *patch, size_t length)
{
    bool fits = txn_base_precedes(base, id) && length % 2 == 0;
    for (size_t i = 0, at = 0; fits && i < length; i += 2) {
        at += patch[i];
        fits = at < base->length;
        if (fits)
            base->body[at++] = patch[i + 1];
    }
    base->id = id;
    if (!fits)
        base->length = 0;
    return fits;
}
