// Reaches the ferryd of this host from another process, by its socket in the runtime directory. The
// calls block.
#pragma once

#include "base/control/control_client.h"
#include "vmm/runtime_dir.h"

enum { DAEMON_CALL_MS = 30000 };

// Returns 0 or -errno with a message: -ENOENT or -ECONNREFUSED if no ferryd runs.
int daemon_client_connect(const struct runtime_dir *dir, int timeout_ms,
                          struct control_client **client, struct error *err);
// Connects, and calls one method as control_client_call() does.
int daemon_client_call(const struct runtime_dir *dir, const char *method, json_t *params,
                       json_t **result, struct error *err);
// Calls "vm.stream" with the parameters in `question`, and adds those that are missing there. Sets
// *fd to the caller's end of the stream. Returns 0 or -errno with a message.
int daemon_client_open_stream(struct control_client *client, const char *host, const char *address,
                              json_t *question, int *fd, struct error *err);
