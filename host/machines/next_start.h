// Transfers a machine's saved settings to a copy, or to the target of a migration by SSH. The saved
// configuration can differ from the running machine: `ferry set` only takes effect at the next
// start, and some changes only last until the machine stops (docs/internals/migration.md).
//
// `running` and `saved` are the two configurations of the source.
#pragma once

#include "vmm/config/machine_config.h"

// Fills `next` with the configuration that the target saves: `arrived`, the machine with the
// target's files and networks, plus the differences between `running` and `saved`. `saved` may be
// NULL. Returns 0 or -errno with a message. The caller frees `next` in either case.
int next_start_merge(struct machine_config *next, const struct machine_config *arrived,
                     const struct machine_config *running, const struct machine_config *saved,
                     struct error *err);
// The same for a `copy` on the same host, which also gets a pending kernel and initrd.
int next_start_merge_on_host(struct machine_config *next, const struct machine_config *copy,
                             const struct machine_config *running,
                             const struct machine_config *saved, struct error *err);
// Returns the members that differ, apart from those of next_start_forget_details().
config_members next_start_differences(const struct machine_config *a,
                                      const struct machine_config *b);
// Lists the members that the merge changes, such as "cpus, memory", for a message.
void next_start_list_changes(const struct machine_config *running,
                             const struct machine_config *saved, char *list, size_t size);
// Prepares a configuration for a comparison. Removes the slots and the boot size, which a saved
// configuration may not have, and the disks' sizes, which only matter until the image has been
// created or grown.
void next_start_forget_details(struct machine_config *config);
