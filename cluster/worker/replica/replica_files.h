// A machine's replica on the host that keeps it (docs/internals/replication.md).
//
// The images are at the disks' own paths, marked as DISK_COPY_REPLICA, and flat after the first
// update. The replica's directory has "state", which describes them, "variables", and "log". An
// update is appended to the log, and only applied once its commit record is on stable storage. So
// after any crash, replaying the log leaves all images at the same point in time. Without a state,
// the replica is incomplete.
//
// Storage can hang, so only workers call these functions. They return 0, or -errno with a message.
#pragma once

#include "cluster/worker/replica/replica_protocol.h"

#define REPLICA_DIRECTORY ".replicas" // in a pool; has a subdirectory for each machine's UUID

struct replica_files {
    const json_t *job;
    struct machine_config config;
    int directory, log; // the log is locked
    json_t *state;      // NULL: the replica is incomplete
    // The current update:
    json_t *begun; // its request
    struct replica_file {
        int fd; // -1: not part of the update
        uint64_t size;
        bool is_direct; // the state doesn't include it, so it's written without the log
    } files[REPLICA_FILES_LIMIT];
    uint64_t log_length, unchecked_bytes;
    uint32_t log_checksum;
};

// Locks the replica of a job (replica_job.h), and completes or drops an interrupted update. The job
// must outlive `replica`, whose resources are only released when the process exits.
int replica_files_open(struct replica_files *replica, const json_t *job, struct error *err);

// Starts an update. The request is {images, files}. `images` has {index, source, base, size,
// stored, is_deleted, is_base_missing, uuid, branch} for each disk, where `source` and `base` are
// paths on the holder and `stored` is the bytes of data for a first copy. `files` has {size,
// digest} for each read-only file, or null if it is lost. Takes over old copies of the disks,
// and sets aside any file whose data exists nowhere else. Writes nothing if the replica is already
// set up. *reply returns {state, missing}: the state, if any, and a bit for each `file` that has no
// contents yet.
int replica_files_begin(struct replica_files *replica, json_t *request, json_t **reply,
                        struct error *err);
// Stores a REPLICA_DATA or REPLICA_ZERO frame.
int replica_files_write(struct replica_files *replica, const struct replica_frame *frame,
                        const uint8_t *payload, struct error *err);
// Makes the update durable. The request is {time_ms, points, variables, variables_size, lost}: the
// time of the disks' state, a point for each of the update's images, the digest and size in bytes
// of the UEFI variables, and the paths of the images whose `source` is missing or truncated on
// the holder. *reply returns {state}.
int replica_files_commit(struct replica_files *replica, const json_t *request, json_t **reply,
                         struct error *err);
// Writes a committed update to the images, and empties the log. If a pool is no longer mounted,
// this fails and keeps the log.
int replica_files_apply(struct replica_files *replica, struct error *err);

// Marks the replica as incomplete if its state includes this image. Call it before the file is
// replaced, so that a partly written replacement isn't mistaken for it.
int replica_files_invalidate(struct replica_files *replica, const char *path, struct error *err);

// Returns the CRC-32C of a file, or of as much of it as can be read.
uint32_t replica_files_digest(int fd);

// Turns the replica into disks that a forced start can claim. If no update has arrived since the
// hosts swapped roles, it uses this host's old copies. The job, from replica_describe_job(), also
// needs "epoch" (for the disks' marks) and "least_epoch" (of the replica's state). May be repeated.
// *time_ms returns the time of that state, and *is_modified whether another program may have
// written to an image since.
int replica_files_promote(const json_t *job, uint64_t *time_ms, bool *is_modified,
                          struct error *err);
// Returns {time_ms, modified} for the job's "directory", or fails if there's no complete replica.
int replica_files_describe(json_t *job, json_t **result, struct error *err);
// Records that the state was still exact at this time, without writing to the pool.
void replica_files_note_time(const struct replica_files *replica, uint64_t time_ms);
// Deletes the replica's directory, if there is one, and those of its images that are still marked
// as a replica. The only copy of a deleted disk is set aside instead. `paths` lists further images,
// and may be NULL. `pools` are this host's, as in its facts.
int replica_files_remove(const char *directory, const json_t *pools, const struct uuid *machine,
                         const json_t *paths, struct error *err);
