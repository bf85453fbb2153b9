// What a host remembers of etcd across its restarts, in the file "etcd-revision" of its data
// directory: the last change that it has seen, and whether etcd has lost changes since.
//
// Some changes give a host the right to run machines. The host acts on such a change only after
// saving it in this file. So if etcd loses that change, the host notices it, even after a restart.
// A loss that was noticed stays in the file until an operator has emptied the directory.
//
// The file always has the same length and is written in place, so that a full disk doesn't matter.
//
// The lock guards all fields, because a thread of the pool writes the file.
#pragma once

#include <pthread.h>

#include "base/error.h"
#include "cluster/member/etcd/etcd_copy.h"

struct etcd_memory {
    const char *directory;
    pthread_mutex_t lock;
    struct etcd_change saved; // what the file has
    bool lost;
};

// Reads the file. If it is missing or damaged, no earlier change is known, which doesn't count as a
// loss. Returns -EUCLEAN if the file says that etcd has lost changes.
int etcd_memory_open(struct etcd_memory *memory, const char *directory, struct error *err);
// Writes the change to stable storage, if it is newer than the saved one.
int etcd_memory_save(struct etcd_memory *memory, struct etcd_change change, struct error *err);
// Records that etcd has lost changes. Later saves preserve this flag.
int etcd_memory_note_loss(struct etcd_memory *memory, struct error *err);
// Returns the change that is in the file.
struct etcd_change etcd_memory_saved(struct etcd_memory *memory);
void etcd_memory_close(struct etcd_memory *memory);
