// Shared by the files of backup_source.h: reading disks (backup_source.c), and the exchange with a
// running machine (source_running.c).
#pragma once

#include "devices/block/block_reader.h"
#include "host/backups/backup_source.h"
#include "vmm/disks/change_file.h"

struct source_disk {
    const struct disk_config *config;
    struct block_files files;
    struct block_reader reader; // with descriptors of its own
    struct change_stamp stamp;  // when it was opened, unless it is live
    uint64_t backing;           // change_stamp_sum_backing()
    struct error base_error;    // why a replica's source has no usable base
    bool is_live;               // the guest writes to it
    bool is_planned;
    // What the next round reads: everything, or the changes.
    bool is_whole;
    struct block_changes changes;
    char next_point[UUID_TEXT_SIZE]; // of a live disk: its point once that round is done
};

struct backup_reading {
    const struct snapshot_home *home;
    const struct machine_config *config;
    struct control_client *client;
    const struct backup_source_options *options;
    struct source_disk disks[MACHINE_DISKS_LIMIT];
    uint8_t *blob;
    uint64_t limit, limit_sent_ns; // on the guest's writes, in bytes per second; 0: none
    bool has_moment;               // the buffer has the last changes, so the machine may stop
    // Of a stopped machine:
    int changes_fd; // negative: its maps can't be saved
    struct tracked_disk saved[MACHINE_DISKS_LIMIT];
};

// ---- backup_source.c ----

// Plans a disk's next round, with the changes of a map since a generation. With no map, nothing is
// planned. Returns 0 or -ENOMEM with a message.
int backup_source_set_changes(struct source_disk *disk, const struct change_map *map,
                              uint32_t since, struct error *err);
// How many bytes the next round will read.
uint64_t backup_source_measure(struct backup_source *source);
// Passes what is planned to put(). Afterwards nothing is planned.
int backup_source_round(struct backup_source *source, struct error *err);

// ---- source_running.c: the functions of backup_source.h for live disks ----

int source_running_plan(struct backup_source *source, unsigned disk, const char *since,
                        struct error *err);
int source_running_copy(struct backup_source *source, struct error *err);
int source_running_distrust(struct backup_source *source, unsigned disk, struct error *err);
// Call it between blobs. Fails if the machine no longer exists, and keeps a limit on its writes
// alive.
int source_running_poll(struct backup_source *source, struct error *err);
