// Shared by the files of test=hostile: a guest that does to its devices what a driver must not do.
//
// The devices write into the guest's memory where its rings say, so a test with random addresses
// would only destroy itself. The following rules keep it alive, however its writes and the devices'
// reads interleave:
//
//   arena, the end of the RAM below 4 GiB:   | tables | buffers ....... | hole below 4 GiB
//
// - Descriptor tables, direct and indirect, are only in the area "tables", which no device ever
//   writes: so the test has made each descriptor.
// - A buffer starts in the arena or where there is no RAM. It can have any length. If it is too
//   long, it reaches the end of RAM, and the device must refuse it.
// - Registers for addresses get only such addresses, too. The message of an interrupt gets a vector
//   that the stub only counts.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "guest/drivers/virtio.h"

enum {
    HOSTILE_QUEUES = 8, // number of queues of a device that are attacked
    HOSTILE_BARS = 6,
};

struct hostile_victim {
    struct virtio_device device; // with the addresses of its structures
    enum virtio_type type;
    unsigned index; // index among the devices of its type
    uint16_t command;
    uint32_t bars[HOSTILE_BARS];
    uint16_t queue_count;
};

struct hostile_counts {
    uint64_t accesses, notifications, chains;
};

// ---- hostile_memory.c ----

bool hostile_memory_start(void);
// Return an address for a descriptor table, for a ring that the device reads, and for a ring that
// it writes.
uint64_t hostile_table_address(uint64_t *random);
uint64_t hostile_available_address(uint64_t *random);
uint64_t hostile_used_address(uint64_t *random);
// Writes one descriptor at a random place in the tables, or in the table at `table`.
void hostile_descriptor_write(const struct hostile_victim *victim, uint64_t table,
                              uint64_t *random);
// Writes a chain that resembles a request into the table, and returns its head. The form says
// whether the device writes the buffers of this queue's requests, reads them, or both.
enum hostile_form { HOSTILE_WRITTEN, HOSTILE_READ, HOSTILE_BOTH, HOSTILE_FORMS };
uint16_t hostile_chain_write(const struct hostile_victim *victim, uint64_t table,
                             enum hostile_form form, uint64_t *random);
// Fills the buffers with possible headers of requests, and with other words.
void hostile_buffers_write(const struct hostile_victim *victim, uint64_t *random);
// Resets the tables to their initial contents. Call it only while no device is attacked.
void hostile_forget_descriptors(void);
// hostile_mark() fills the buffers with a mark. hostile_marks_lost() counts the 64-bit
// words that have changed since.
void hostile_mark(void);
uint64_t hostile_marks_lost(void);

// ---- hostile_registers.c ----

// Makes one access to the device: to its registers, its PCI configuration or its MSI-X table. A
// mild access rarely stops the device.
void hostile_access(struct hostile_victim *victim, bool mild, uint64_t *random);
// Resets the device, negotiates features almost as a driver would, sets up the queues and starts
// the device. With `mild`, the rings are usable.
void hostile_program(struct hostile_victim *victim, bool mild, uint64_t *random);
// Writes to the doorbell of a queue, or to one that doesn't exist.
void hostile_kick(const struct hostile_victim *victim, uint64_t *random);
// Adds descriptors to a queue: with `mild` chains that resemble requests, otherwise any mix of
// descriptors and indexes.
void hostile_ring_write(const struct hostile_victim *victim, bool mild, uint64_t *random);
// Restores BARs, command register and MSI-X, and resets the device.
bool hostile_restore(struct hostile_victim *victim);

// ---- hostile_check.c ----

// Checks that the device works with a normal driver, and prints what doesn't work.
bool hostile_check(const struct hostile_victim *victim);
