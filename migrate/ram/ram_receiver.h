// Receives RAM, with one thread for each data connection.
//
// Rounds are separated by barriers. A thread that has read ROUND n continues only when all threads
// have read it. So no page of round n + 1 is applied before all pages of round n.
//
// The stream is hostile: addresses and lengths are checked against RAM before use, and any
// violation ends the attempt.
#pragma once

#include <stdint.h>

#include "base/error.h"
#include "devices/guest_memory.h"
#include "migrate/channel.h"
#include "migrate/disk_receiver.h"
#include "vmm/host_memory.h"

struct ram_receiver;

struct ram_receiver_events {
    // All connections have finished round `round`. Called on one of the receiver's threads.
    void (*round_done)(void *opaque, uint32_t round);
    // The first failure. Called on one of the receiver's threads.
    void (*failed)(void *opaque, const struct error *err);
    void *opaque;
};

// The memory must be fresh, that is all zero. `channels` must outlive the receiver, as `host` and
// `disks`, which may be NULL.
int ram_receiver_start(struct ram_receiver **receiver, struct guest_memory *memory,
                       struct host_memory *host, struct disk_receiver *disks,
                       struct channel *channels, unsigned count,
                       const struct ram_receiver_events *events, struct error *err);
// Receives on one more connection, which must have the next index and outlive the receiver. The
// barriers say from which round on it counts. Returns 0 or -errno.
int ram_receiver_add(struct ram_receiver *receiver, unsigned index, struct channel *channel);
// Any thread: bytes received so far, which shows whether the source is alive.
uint64_t ram_receiver_bytes(const struct ram_receiver *receiver);
// Shuts down the channels and stops the threads. No callback follows. NULL is allowed.
void ram_receiver_stop(struct ram_receiver *receiver);
