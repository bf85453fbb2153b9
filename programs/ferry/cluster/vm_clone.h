// `ferry clone` for a machine of a cluster.
#pragma once

#include <jansson.h>

#include "programs/ferry/options.h"

// Calls vm.clone with `params`, waits until all clones run, and prints their names. If one can't
// start, all are deleted. Takes ownership of `params`. Returns 0, or -errno with a message.
int vm_clone(const struct common_options *common, json_t *params, struct error *err);
