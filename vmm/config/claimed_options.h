// Lists what a description from outside claims of a host, so that the user can grant it.
#pragma once

#include "vmm/config/machine_config.h"

enum { CLAIMED_OPTIONS_SIZE = 400 };

// Writes the claims for networks, ports, folders and policies as options of `ferry set`, or "". The
// description may be hostile: the text is safe to paste into a shell. Returns `out`.
const char *claimed_options_format(const json_t *description, char out[CLAIMED_OPTIONS_SIZE]);
