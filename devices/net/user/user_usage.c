#include "devices/net/user/user_usage.h"

#include <fcntl.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/clock.h"

// Engines outlive upgrades, so this layout is fixed.
static volatile struct user_usage {
    int64_t updated_ms; // CLOCK_MONOTONIC, or 0 if neither this entry nor a later one was ever used
    uint32_t amounts[USER_RESOURCES];
} *entries, *own;

enum { ENTRIES = USER_USAGE_SIZE / sizeof(*entries), EXPIRY_MS = 30000 };

void user_usage_attach(int fd)
{
    entries = mmap(NULL, USER_USAGE_SIZE, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    const bool is_usable = entries != MAP_FAILED && lseek(fd, 0, SEEK_END) == USER_USAGE_SIZE;
    for (int i = 0; is_usable && i < ENTRIES; i++) {
        const struct flock lock = {.l_type = F_WRLCK, .l_start = i, .l_len = 1};
        if (fcntl(fd, F_OFD_SETLK, &lock) == 0) {
            own = &entries[i];
            *own = (struct user_usage){.updated_ms = 1};
            break;
        }
    }
    close(fd); // the mapping keeps the lock
}

int user_usage_exchange(enum user_resource resource, int amount)
{
    uint64_t others = 0;
    if (!own)
        return 0;
    own->amounts[resource] = (uint32_t)amount;
    own->updated_ms = (int64_t)(clock_monotonic_ns() / NSEC_PER_MSEC);
    for (int i = 0; i < ENTRIES && entries[i].updated_ms; i++)
        if (&entries[i] != own && labs(own->updated_ms - entries[i].updated_ms) < EXPIRY_MS)
            others += entries[i].amounts[resource];
    return (int)MIN(others, INT32_MAX / 4); // the machine's process can write to the file
}
