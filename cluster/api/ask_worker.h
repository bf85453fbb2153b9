// Storage and image servers can hang, so methods access them through a worker process
// (cluster/worker/worker_program.h).
#pragma once

#include "cluster/api/api.h"
#include "cluster/records/whereabouts.h"

// Returns a new reference to the configuration `text` of the machine, with the files of this host,
// as a worker expects it. Returns NULL with an error in call->err if the path policy refuses a
// file. Those of `files` (or NULL) whose kind is 0 won't be read, so this host doesn't need their
// pools.
json_t *api_worker_config_json(struct api_call *call, const struct machine_entry *entry,
                               const char *text, const struct whereabouts *files);

// Returns the result of the task, or NULL with the worker's error in call->err. Takes ownership of
// `request`. `doing` is for the message after a timeout, such as "looking up the image".
json_t *api_ask_worker(struct api_call *call, const char *task, json_t *request, const char *doing);
