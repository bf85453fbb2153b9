// Storage and image servers can hang, so methods access them through a worker process
// (cluster/worker/worker_program.h).
#pragma once

#include "api/api.h"

// Returns the result of the task, or NULL with the worker's error in call->err. Takes ownership of
// `request`. `doing` is for the message after a timeout, such as "looking up the image".
json_t *api_ask_worker(struct api_call *call, const char *task, json_t *request, const char *doing);
