// Builds the input of placement (cluster/placement) from a view of the store. The manager and
// `ferry vm explain` both use it.
#pragma once

#include "cluster/placement/placement.h"
#include "cluster/records/view.h"

enum { PLACER_CPU_RATIO = 4000 }; // vCPUs for each CPU, in thousandths

// Returns a placement with all hosts and machines of the view, or NULL if out of memory. It copies
// names.
struct placement *placer_create(const struct record_view *view);
// Updates a placement from placer_create() to a later view. It decodes only the records that have
// changed, and undoes placement_set_machine_host(). Returns false if a host was removed, or if out
// of memory. The caller then needs a new placement.
bool placer_update(struct placement *placement, const struct record_view *view);
// Adds or replaces one machine, without visiting the others. `entry` needn't come from the view, so
// the caller can try a change. The next placer_update() undoes this. Returns false if placement
// rejects the machine, or if out of memory.
bool placer_set_machine(struct placement *placement, const struct record_view *view,
                        const struct machine_entry *entry);

// These reserve what they have found, so that later decisions in the manager's step take it into
// account. The next placer_update() undoes that.

// Chooses a machine's host, as `place` of struct manager does. Sets *has_changed_others if the host
// was also reserved for the machine's companions.
bool placer_place(struct placement *placement, const struct record_view *view,
                  const struct machine_entry *entry, char host[NAME_LIMIT + 1],
                  char reason[RECORD_TEXT_SIZE], bool *has_changed_others);
// Returns whether the machine can migrate to this host.
bool placer_reserve_target(struct placement *placement, const struct machine_entry *entry,
                           const char *host);
