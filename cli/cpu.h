// Changes the CPU time settings of a running machine, for `ferry cpu` and `ferry set`.
#pragma once

#include <jansson.h>

#include "base/control/control_client.h"
#include "vmm/runtime_dir.h"

// `changes` are those of CPU_OPTIONS (cli/options/cpu_options.h); NULL: only returns the settings.
int cpu_call(const struct runtime_dir *dir, struct control_client *client, json_t *changes,
             json_t **result, struct error *err);
