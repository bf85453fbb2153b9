// Builds the input of placement (cluster/placement) from a view of the store. The manager decides
// by it, and `ferry vm explain` explains by it.
#pragma once

#include "cluster/placement/placement.h"
#include "cluster/records/view.h"

enum { PLACER_CPU_RATIO = 4000 }; // vCPUs for each CPU, in thousandths

// Returns a placement with all hosts and machines of the view, or NULL without memory. It copies
// names.
struct placement *placer_create(const struct record_view *view);
// Makes a placement from placer_create() that of a later view. It decodes only the records that
// have changed, and undoes placement_set_machine_host(). Returns false if a host was removed, or
// without memory. The caller then needs a new placement.
bool placer_update(struct placement *placement, const struct record_view *view);
// Adds or replaces one machine, without a visit of the others. `entry` needn't be that of the view,
// so the caller can try a change. The next placer_update() undoes this. Returns false if placement
// can't have the machine, or without memory.
bool placer_set_machine(struct placement *placement, const struct record_view *view,
                        const struct machine_entry *entry);
