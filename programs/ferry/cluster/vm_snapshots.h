// Named snapshots of machines of the cluster, for `ferry snapshot` and `ferry restore`.
#pragma once

#include "programs/ferry/cluster/vm.h"

// Returns the machine's snapshots as snapshot_list() does, or NULL with a message.
json_t *vm_snapshots_list(const struct common_options *common, const char *machine,
                          struct error *err);
// Calls vm.snapshot.create or vm.snapshot.remove, and waits until that is done. Takes ownership of
// `more`, which has further parameters, or is NULL.
int vm_snapshots_change(const struct common_options *common, const char *method,
                        const char *machine, const char *name, json_t *more, struct error *err);
// Fails if the machine has no such snapshot.
int vm_snapshots_check(const struct common_options *common, const char *machine, const char *name,
                       struct error *err);
// Returns the names of the machine's snapshots as snapshot_list_names() does.
json_t *vm_snapshots_list_names(const struct common_options *common, const char *machine,
                                struct error *err);
// Calls vm.snapshot.verify, and waits. Returns as snapshot_verify() does.
int vm_snapshots_verify(const struct common_options *common, const char *machine, const char *name,
                        struct error *err);
// As disk_export(). The disk comes from the machine's host, and `file` is on the client.
int vm_snapshots_export_disk(const struct common_options *common, const char *machine,
                             const char *snapshot, const char *id, const char *file,
                             struct error *err);
