// Split virtqueues (virtio 1.2, 2.7), from the device's side. No other code reads or writes a ring.
//
//   driver                                device
//   descriptors, available.ring  ------>  virtqueue_pop      (a chain of host iovecs)
//                                         ... I/O ...
//   used.ring                    <------  virtqueue_push     (staged)
//   used.idx, interrupt          <------  virtqueue_publish  (all staged ones together)
//
// The guest controls everything in the rings and may change it at any moment. So each field is
// copied once and checked, and only the copy is used. guest_memory_slice() translates all
// addresses.
//
// A ring that violates a rule makes the queue `broken`: owner->broken is called once, and
// virtqueue_pop() returns nothing until the queue was disabled and enabled again.
//
// Threads: while a queue is in use, it belongs to one I/O thread. Enable, disable, save and load
// are called while that thread does not serve it. No function here allocates or blocks.
//
// Invariants: chains in flight = next_available - next_used <= size (both count modulo 2^16);
// published <= next_used in the same sense, and equal after virtqueue_publish().
#pragma once

#include <linux/virtio_ring.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/uio.h>

#include "base/state.h"
#include "devices/guest_memory.h"

enum {
    VIRTQUEUE_SIZE_LIMIT = 256,
    // The largest number of descriptors in a chain. A chain longer than its queue is an error
    // (2.7.5.3.1), so this refuses no legal chain.
    VIRTQUEUE_CHAIN_LIMIT = VIRTQUEUE_SIZE_LIMIT,
    // The number of chains that are served before the I/O thread does other work. Without this
    // limit, a guest that refills the queue fast enough could keep the thread for ever.
    VIRTQUEUE_TURN = 256,
};

struct virtqueue;

struct virtqueue_owner {
    // Interrupts the driver for this queue.
    void (*interrupt)(struct virtqueue *queue);
    // The ring violates a rule; `why` is a constant. Called once.
    void (*broken)(struct virtqueue *queue, const char *why);
};

struct virtqueue {
    struct guest_memory *memory;
    const struct virtqueue_owner *owner;
    // Programmed by the driver; fixed while enabled.
    uint16_t size;
    bool enabled;
    uint64_t descriptors_gpa, available_gpa, used_gpa;
    // Negotiated features.
    bool event_index, indirect;
    // The rings in host memory, while enabled.
    const uint8_t *descriptors, *available;
    uint8_t *used;
    // Position.
    uint16_t next_available; // the next entry of the available ring to read
    uint16_t next_used;      // the next entry of the used ring to fill
    uint16_t published;      // used.idx as the driver sees it
    bool broken;
    bool interrupt_due; // the next publish interrupts, whatever the driver's event index is
    // Counted here, because only this code knows them. Other threads read them without ordering.
    _Atomic uint64_t requests, interrupts, suppressed;
};

// One request: first the segments that the device may read, then those that it may write.
struct virtqueue_chain {
    uint16_t head;      // identifies the chain in the used ring
    uint16_t out_count; // readable segments: iov[0 .. out_count)
    uint16_t in_count;  // writable segments: iov[out_count .. out_count + in_count)
    uint32_t out_bytes, in_bytes;
    struct iovec iov[VIRTQUEUE_CHAIN_LIMIT];
    uint64_t gpa[VIRTQUEUE_CHAIN_LIMIT];
};

void virtqueue_init(struct virtqueue *queue, struct guest_memory *memory,
                    const struct virtqueue_owner *owner);
// Checks size (a power of two up to the limit), alignment and location of the rings, and starts at
// index 0. After -EINVAL the queue stays disabled.
int virtqueue_enable(struct virtqueue *queue);
// Returns to the state after virtqueue_init(), except for the counters.
void virtqueue_disable(struct virtqueue *queue);
// Whether the queue is enabled and any part of its rings is in [gpa, gpa + length).
bool virtqueue_overlaps(const struct virtqueue *queue, uint64_t gpa, uint64_t length);

// Takes the next chain. Returns 1; 0 if there is none, or the queue is disabled or broken; -EPROTO
// if the queue breaks now.
int virtqueue_pop(struct virtqueue *queue, struct virtqueue_chain *chain);
// How many chains are waiting. Only a hint, because the guest controls the value.
uint16_t virtqueue_waiting(const struct virtqueue *queue);
// Returns the last `count` popped chains to the queue. They will be popped again.
void virtqueue_rewind(struct virtqueue *queue, uint16_t count);
// Stages a completed chain. `written` bytes from the start of its writable segments were written;
// they are marked as dirty here. If more was written, call virtqueue_chain_written() for it.
void virtqueue_push(struct virtqueue *queue, const struct virtqueue_chain *chain, uint32_t written);
// The same for a caller that kept only the head and has marked the written bytes.
void virtqueue_push_head(struct virtqueue *queue, uint16_t head, uint32_t written);
// Shows the staged chains to the driver, and interrupts it if it wants that.
void virtqueue_publish(struct virtqueue *queue);
static inline uint16_t virtqueue_in_flight(const struct virtqueue *queue)
{
    return (uint16_t)(queue->next_available - queue->next_used);
}
// Marks the queue as broken for an error beyond the ring format, for example a chain without space
// for the status byte. Returns -EPROTO.
int virtqueue_break(struct virtqueue *queue, const char *why);

// Asks the driver to send no notifications, while the queue is being served anyway.
void virtqueue_disable_notifications(struct virtqueue *queue);
// Asks for notifications again. True if chains have arrived in the meantime: the caller must serve
// them, because the driver may have sent no notification.
bool virtqueue_enable_notifications(struct virtqueue *queue);
// Takes the next chain, for a loop that serves a queue until it is empty. Call it between
// virtqueue_disable_notifications() and virtqueue_publish(). If the queue is empty, it enables
// notifications and checks once more. False if there is no chain. Then `*again` is true if the
// caller must continue later without a notification.
bool virtqueue_next(struct virtqueue *queue, struct virtqueue_chain *chain, bool *again);

// Copies `length` bytes at `offset` of the readable (writable) segments. Returns the number of
// bytes that existed. Written bytes are not marked as dirty: call virtqueue_push() or
// virtqueue_chain_written().
size_t virtqueue_chain_read(const struct virtqueue_chain *chain, size_t offset, void *out,
                            size_t length);
size_t virtqueue_chain_write(const struct virtqueue_chain *chain, size_t offset, const void *bytes,
                             size_t length);
// Fills `iov` with the pieces of [offset, offset + length) in the readable (writable) segments, and
// returns their number. `iov` has VIRTQUEUE_CHAIN_LIMIT entries. The range must lie inside.
unsigned virtqueue_chain_slice(const struct virtqueue_chain *chain, bool writable, size_t offset,
                               size_t length, struct iovec *iov);
// Marks [offset, offset + length) of the writable segments as dirty.
void virtqueue_chain_written(const struct virtqueue *queue, const struct virtqueue_chain *chain,
                             size_t offset, size_t length);

// Only while nothing is in flight.
void virtqueue_save(const struct virtqueue *queue, struct byte_writer *writer);
// Loads into a disabled queue whose features are set. Refuses what virtqueue_enable() refuses, and
// positions that no saved queue has.
int virtqueue_load(struct virtqueue *queue, struct byte_reader *reader, struct error *err);
