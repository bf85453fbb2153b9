// What ferry-guest does only for a command of `ferry bench`.
#pragma once

#include <sys/types.h>

#include "base/guest_link/guest_message.h"

// The last bytes of an output stream. They wait in the guest until the clock has stopped.
struct held_output {
    uint8_t *ring; // has `size` bytes, and lasts as long as this process
    uint32_t size; // 0: the stream goes to /dev/null
    uint64_t total;
};

// Like read(). Overwrites the oldest bytes when the ring is full.
ssize_t held_output_read(struct held_output *held, int fd);
// Sends the bytes as messages of this type. Returns 0 or -errno with a message.
int held_output_send(const struct held_output *held, struct guest_channel *channel, uint8_t type,
                     struct error *err);
