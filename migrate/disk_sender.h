// Sends disks that the target doesn't have, while the guest uses them. They go in the same rounds
// as RAM (migrate/ram/ram_sender.h), and over the same connections.
//
// In the first round, everything counts as changed that isn't a hole. Each later round sends what
// was written since the one before. If the guest writes faster than the link carries, its writes
// are slowed.
#pragma once

#include <stdint.h>

#include "base/error.h"
#include "migrate/packing/packer.h"
#include "migrate/protocol.h"
#include "vmm/machine_migration.h"

struct disk_sender;

// `disks` has a bit for each disk to send. The machine notes the guest's writes in the sender until
// disk_sender_untrack(). Main thread.
int disk_sender_create(struct disk_sender **sender, struct machine *machine, unsigned disks,
                       struct error *err);
// Finds the disks' allocated ranges. Call it once, before the first round.
void disk_sender_find_data(struct disk_sender *sender);
// The dirty bits of what the next round sends of a disk.
struct block_changes *disk_sender_changes(struct disk_sender *sender, unsigned disk);
// Starts a round. No thread is sending.
void disk_sender_begin_round(struct disk_sender *sender);
// Sends up to 256 KiB that no other thread has sent in this round. `buffer` has DISK_SENDER_BUFFER
// bytes, aligned to a page. Each connection's thread calls it. Returns 1, or 0 if nothing was left,
// or -errno with a message.
enum { DISK_SENDER_BUFFER = MIGRATE_DISK_DATA_LIMIT };
int disk_sender_send_next(struct disk_sender *sender, struct packer *packer, uint8_t *buffer,
                          struct error *err);
// How many bytes the next round would send, at most. Any thread. NULL is allowed.
uint64_t disk_sender_left(const struct disk_sender *sender);
// Limits how many bytes all disks together may change by in a second. Main thread.
void disk_sender_limit(struct disk_sender *sender, uint64_t bytes_per_second);
// Main thread, while nothing is sent. NULL is allowed.
void disk_sender_untrack(struct disk_sender *sender);
// After disk_sender_untrack(). NULL is allowed.
void disk_sender_free(struct disk_sender *sender);
