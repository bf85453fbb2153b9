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

struct vm_disk_source {
    const struct common_options *common;
    const char *machine, *snapshot, *id; // as for disk_export_open()
};
// A disk_export_writer that fetches a struct vm_disk_source from the machine's host.
int vm_snapshots_receive_disk(void *opaque, int raw, struct error *err);
