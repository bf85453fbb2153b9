// The JSON files of snapshots: a snapshot's record, a restore's marker, and the notes of a
// transfer. Their members decide about data, so a wrong type must not read as "no memory" or "no
// files". One table of fields checks each file when it is read, and before it is written.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

struct snapshot_record {
    uint64_t created;    // in seconds
    uint64_t created_ns; // identifies the snapshot, also on other hosts
    bool memory;
    bool running;
    bool no_command; // the machine ran without its saved command
    bool own_paths;  // this host has chosen the paths in `description`
    char *parent;    // "": none
    uint64_t parent_created_ns;
    json_t *files; // one entry for each copy
    json_t *description;
    json_t *next;           // the configuration for the next start, if it differs
    json_t *saved_disks;    // the disks for the next start, if they differ. Their paths aren't used
    json_t *state;          // the size and the checksum of the memory's file
    json_t *read_only_sums; // by the IDs of the disks
};

// Returns a new object, or NULL if memory is exhausted.
json_t *snapshot_record_to_json(const struct snapshot_record *record);
// Checks the version and the members of the file that was read from `path`. Returns `record`, which
// may be NULL, or frees it and returns NULL with a message.
json_t *snapshot_record_check(json_t *record, const char *path, struct error *err);
// Writes a file to the directory `dir`, atomically. Returns 0, -EINVAL if a reader would refuse the
// file, or another -errno.
int snapshot_record_save(int dir, const char *file, json_t *record);
