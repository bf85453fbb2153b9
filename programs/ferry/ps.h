// Machine summaries in the format of `ferry ps --format json`, shared with `info` and `port`.
#pragma once

#include "programs/ferry/options.h"
#include "vmm/runtime_dir.h"

enum { PS_STATE_SIZE = 1024 };

// Return a new summary of one machine, or NULL with a message. A cluster machine's summary is the
// result of vm.show, plus "image" and "ports".
json_t *ps_describe_local(const struct runtime_dir *dir, const struct common_options *common,
                          const char *name, struct error *err);
json_t *ps_describe_in_cluster(const struct common_options *common, const char *name,
                               int timeout_ms, struct error *err);
// Formats a summary's state with its reason, such as "stopped (crash)". Returns `out`.
const char *ps_format_state(const json_t *machine, char out[PS_STATE_SIZE]);
