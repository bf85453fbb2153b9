#include "migrate/disk_fingerprint.h"

void disk_fingerprint(const uint8_t key[MIGRATE_COMPARE_KEY_SIZE],
                      const uint8_t block[DIRTY_BLOCK_SIZE], uint8_t out[MIGRATE_FINGERPRINT_SIZE])
{
    unsigned __int128 sum = 0;
    for (unsigned i = 0; i < DIRTY_BLOCK_SIZE; i += 16) {
        uint64_t left = bytes_get_u64(block + i) + bytes_get_u64(key + i);
        uint64_t right = bytes_get_u64(block + i + 8) + bytes_get_u64(key + i + 8);
        sum += (unsigned __int128)left * right;
    }
    bytes_put_u64(out, (uint64_t)sum);
    bytes_put_u64(out + 8, (uint64_t)(sum >> 64));
}
