// Before its first start, a machine from an image needs a disk that has this image, and new volumes
// of storage pools must be made. A worker does so. That can be a long download, and
// storage can hang. So it runs beside the agent, and the machine has no process and no epoch of its
// start until then.
//
// If a large image comes from other hosts, the machine can start early. Then the program goes on,
// and fills its disk (cluster/worker/early_start.h).
//
// The program only makes files that don't exist yet. So nothing goes wrong if it also runs on
// another host, or if it is ended at any time. It ends with the agent's thread.
#pragma once

#include "cluster/agent/local_machines.h"

struct preparation {
    pid_t pid;      // 0: it doesn't run
    bool done;      // the machine can start
    bool fills;     // the last program was only needed to complete the disk
    bool had_proof; // of leftovers.h: the holder was using the disks when the last program began
    uint64_t fill_again_ns;
    uint64_t mod;                // of the machine's record that it works for, or has worked for
    int errors, output;          // its standard error and standard output, while it runs
    char text[RECORD_TEXT_SIZE]; // what it does, or why it failed
};

// Whether the machine has never run and starts from an image, or needs volumes that it hasn't used
// before, or gets the disks of a snapshot; and this hasn't been done yet.
bool preparation_is_needed(struct preparation *preparation, const struct local_machines *machines,
                           const struct machine_entry *entry);
// Does nothing if it runs already.
int preparation_start(struct preparation *preparation, struct local_machines *machines,
                      const struct machine_entry *entry, struct error *err);
// For a machine that can start. Starts the program again while the disk is incomplete, for example
// after a restart of ferryd, and makes the report say how far it is.
void preparation_follow(struct preparation *preparation, struct local_machines *machines,
                        const struct machine_entry *entry, struct local_report *report);
// Begins a removal as cluster_disk_remove() does it. Takes ownership of `removal`.
int preparation_remove(struct preparation *preparation, struct local_machines *machines,
                       const char *uuid, json_t *removal, struct error *err);
// Begins to remove the files and volumes of a deleted machine. Its tombstone names them.
int preparation_undo(struct preparation *preparation, struct local_machines *machines,
                     const struct machine_entry *entry, struct error *err);
// Updates `text` and `done`. Returns -EAGAIN while it runs, 0 if it doesn't, and -EIO if it has
// failed since the last call.
int preparation_poll(struct preparation *preparation);
// Ends the program. If it doesn't end at once, preparation_poll() notices its end.
void preparation_stop(struct preparation *preparation);
