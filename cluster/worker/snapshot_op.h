// A worker's access to a cluster's machine and its disks, for snapshots, templates and backups.
// cluster_snapshots.c implements it. Functions return 0, or -errno with a message.
#pragma once

#include "host/guest/machine_freeze.h"
#include "host/machines/machine_configs.h"
#include "host/snapshots/snapshots.h"
#include "vmm/runtime_dir.h"

struct snapshot_dir {
    struct snapshot_home home;
    char directory[PATH_MAX]; // "" if the machine writes to no file
};

struct snapshot_op {
    const json_t *request;
    const char *name; // of the snapshot
    struct machine_config config;
    struct snapshot_dir location;
    struct control_client *client; // NULL until snapshot_op_connect()
    struct runtime_dir dir;
    struct machine_freeze freeze; // as the request's "freeze" says; set by snapshot_op_connect()
};

// `request` is as for cluster_snapshots_ask(), and must outlive `op`. Close `op` even after a
// failure.
int snapshot_op_open(struct snapshot_op *op, const json_t *request, struct error *err);
void snapshot_op_close(struct snapshot_op *op);
// Checks that this host has the disks that the machine last used, and completes an interrupted
// restore.
int snapshot_op_prepare_disks(struct snapshot_op *op, struct error *err);
// Connects to the running machine.
int snapshot_op_connect(struct snapshot_op *op, struct error *err);
// Makes the snapshot op->name in `home`.
int snapshot_op_save(struct snapshot_op *op, const struct snapshot_home *home, struct error *err);
// Runs `work` as the machine's only job, in a process that continues in the background if it takes
// long. *result is {"done"}. Returns -EBUSY if there is another job.
int snapshot_op_run(struct snapshot_op *op, const char *verb,
                    int (*work)(struct snapshot_op *op, struct error *err), json_t **result,
                    struct error *err);
// Returns {"busy", "failure"} of the machine's running or last job.
json_t *snapshot_op_describe_job(const struct snapshot_dir *location);
// Finds a snapshot's saved memory, if a machine with the configuration `config` can resume from it.
bool snapshot_op_find_memory(const struct snapshot_home *home, const char *name,
                             const struct machine_config *config, char state[PATH_MAX]);
// Makes the machine's configurations from op->config and the request's "next", if it has one.
int snapshot_op_describe(const struct snapshot_op *op, struct machine_configs *configs,
                         struct error *err);
