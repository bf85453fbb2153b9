// Sends the frames of one data connection, and compresses them while that is faster
// (packing_policy.h). Frames are collected, and go together in one PACKED frame. Those that don't
// shrink go as they are. Without compression, nothing is copied.
//
// Threads: one thread at a time.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/zstd_library.h"
#include "migrate/channel.h"
#include "migrate/packing/packing_policy.h"
#include "migrate/send_rate.h"

// Initialize the first three members, and the rest with zeros.
struct packer {
    struct channel *channel;
    struct send_rate *rate; // counts and limits the bytes
    bool may_pack;          // the target understands PACKED

    struct packing_policy policy;
    int used_level;     // the last one in this round; 0: none
    ZSTD_CCtx *context; // NULL until the first compression, like the buffers
    uint8_t *plain, *packed;
    size_t length;        // of the collected frames in `plain`
    uint64_t since_ns;    // when the first of them was collected
    uint64_t receiver_ns; // the last reading of channel_receiver_limited_ns()
};

// Call it before the first frame of each round.
void packer_begin_round(struct packer *packer);
// Sends or collects a frame whose contents are `head` and then `data`. The head has at most 32
// bytes, and the data at most MIGRATE_RUN_LIMIT pages, which may change meanwhile. 0 or -errno.
int packer_send(struct packer *packer, uint32_t type, const uint8_t *head, size_t head_length,
                const uint8_t *data, size_t length);
// Sends the collected frames. 0 or -errno.
int packer_flush(struct packer *packer);
// Reports how long the link needed for what was still in its buffers after the last flush.
void packer_note_drain(struct packer *packer, uint64_t ns);
void packer_free(struct packer *packer);
