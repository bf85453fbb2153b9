// Writes the disks that a source sends into new files of this host (migrate/disk_sender.h).
//
// A new disk may start as a copy of an image, or as an overlay above it. This host may also have an
// older copy of the disk. Then the source first asks what is missing (source_difference.c).
//
// The stream is hostile: each frame is checked against the disk that it names.
#pragma once

#include <pthread.h>
#include <stdint.h>

#include "base/error.h"
#include "devices/block/block_map.h"
#include "devices/block/block_reader.h"
#include "migrate/packing/unpacker.h"
#include "vmm/machine.h"

struct arriving_disk {
    int fd; // the new file, as large as the disk; -1: the disk isn't copied
    uint64_t size;
    bool is_served; // it is a qcow2 file: the machine's server writes to it, and `fd` can't
    bool is_filled; // it began with the contents of an image. Else it is empty
    int map_fd;     // of an overlay; else -1
    _Atomic uint64_t written; // bytes
    struct block_map map;
    struct block_reader old; // the older copy. Not open if there is none
};

struct disk_receiver {
    struct machine *machine; // from disk_receiver_start() on
    bool keeps_margin;       // of free space; a cluster reserves the space instead
    struct arriving_disk disks[MACHINE_DISKS_LIMIT];
    pthread_mutex_t lock; // guards the maps
};

void disk_receiver_init(struct disk_receiver *receiver);
// Starts the servers of arriving qcow2 disks, and empties those disks that don't count as filled.
// 0 or -errno with a message.
int disk_receiver_start(struct disk_receiver *receiver, struct machine *machine, struct error *err);
// Closes the files.
void disk_receiver_close(struct disk_receiver *receiver);
void disk_receiver_destroy(struct disk_receiver *receiver);

// Each connection's thread calls these two with a frame of which only the header was read. `buffer`
// has MIGRATE_DISK_DATA_LIMIT bytes. 0 or -errno with a message.
int disk_receiver_take_data(struct disk_receiver *receiver, struct unpacker *unpacker,
                            uint32_t length, uint8_t *buffer, struct error *err);
int disk_receiver_take_zeroes(struct disk_receiver *receiver, struct unpacker *unpacker,
                              uint32_t length, struct error *err);
// Answers a DISK_COMPARE. `machine` has opened the disks, and no data has arrived yet. 0 or -errno
// with a message.
int disk_receiver_compare(struct disk_receiver *receiver, struct machine *machine,
                          struct byte_reader *question, struct byte_writer *answer,
                          struct error *err);
// Makes everything durable that has arrived. 0 or -errno with a message.
int disk_receiver_sync(struct disk_receiver *receiver, struct error *err);
