// `ferryd __worker TASK [FILE]`: the tasks that ferryd runs in a process of its own, because
// storage and the servers of images may not answer. It is an entry point of ferryd itself, so both
// are always of the same version. Users never call it, and ferryd starts it through
// cluster/worker/worker_start.h.
//
// FILE, or else standard input, is a JSON object:
//
//   make      cluster_disk_make(). Each line of the output says what is happening
//   remove    cluster_disk_remove()
//   snapshots cluster_snapshots_ask(). Prints {"result": ...}
//   send-snapshots  cluster_snapshots_send()
//   boot-files  sends the open kernel and initrd of a machine to the socket at descriptor 3
//   backup    cluster_backups_run_job()
//   read-backups  cluster_backups_read(). Prints {"result": ...}
//   disks     cluster_inventory_ask(). Prints {"result": ...}
//   replicate replica_sender_run()
//   receive-replicas  replica_receiver_listen()
//   replica   replica_files_describe(). Prints {"result": ...}
//   trial     cluster_trial_run(); with "restore", for any snapshot. Prints {"result": ...}
//   space     facts of a host: prints the free space of its "pools" (host/pools/volumes.h)
//   storage   cluster_storage_examine()
//   describe  the parameters of `vm.create` for a machine from an image, and the "hosts" of the
//             cluster. Prints {"result": DESCRIPTION}
//   version   {"image": NAME, "images": those of the cluster}. Prints {"result": VERSION}
//   images    {"images": those of the cluster}. Prints {"result": [{name, title, published,
//             stored}]}
//
// An error is the last line of stderr. Tasks with a result print {"code", "text", "refused"}.
#pragma once

#include "cluster/worker/cluster_disk.h"

#define WORKER_PROGRAM "__worker"

// Callbacks for tasks that need the cluster's records, which this directory can't access
// (cluster/images/image_tasks.h).
struct worker_cluster {
    cluster_image_source *source;
    int (*report_images)(json_t *cluster, struct error *err);  // the task "report-images"
    int (*run_image_jobs)(json_t *cluster, struct error *err); // the task "follow-orders"
};

// Does the task. `file` may be NULL. Returns the exit status.
int worker_program_run(const char *task, const char *file, const struct worker_cluster *cluster);
