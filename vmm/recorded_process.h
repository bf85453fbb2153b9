// Finds a machine's process by its run record (host/machines/run_record.h). The process can remove
// its lock and its sockets to look dead, but it can't reach that record.
#pragma once

#include "vmm/runtime_dir.h"

// Returns a new string that differs between processes with the same ID, or NULL.
json_t *recorded_process_birth(pid_t pid);
// Returns a standalone machine's run record as a new object, even if its process has exited, or
// NULL.
json_t *recorded_process_read(const struct runtime_dir *dir, const char *name);
// Returns a pidfd, which the caller closes, and sets `*pid`. Returns -1 if the process has exited,
// has no record, or is the caller. So it does for machines of a cluster, which their agent finds.
int recorded_process_open(const struct runtime_dir *dir, const char *name, pid_t *pid);
// Whether the process of a pidfd still runs after `timeout_ms`. False for -1.
bool recorded_process_outlasts(int process, int timeout_ms);

// If the runtime directory was deleted, a machine has neither a record nor sockets. But its process
// still has its deleted lock file open. Searches /proc for such machines, and returns a new object
// that maps their names to their process IDs. Leaves out machines of a cluster.
json_t *recorded_process_list_unreachable(const struct runtime_dir *dir);
// Like recorded_process_open(), for one of these machines.
int recorded_process_open_unreachable(const struct runtime_dir *dir, const char *name, pid_t *pid);
