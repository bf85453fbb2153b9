// How the methods of ferryd's API reach machines and other hosts. The calls block, so they are for
// threads that can wait.
//
// All connections go through this ferryd's own socket (`vm.stream`): it starts a control proxy for
// a machine on this host, and connects to other hosts with this host's certificate (stream.h).
#pragma once

#include "base/control/control_client.h"
#include "cluster/api/api.h"

// Connects to a machine, which `question` describes as for `vm.stream` ("what", "tail", ...). Takes
// ownership of `question`. Returns a stream socket, or -errno with call->err.
int reach_machine(struct api_call *call, const struct machine_entry *entry, json_t *question);
// Like reach_machine(), for logs, which stay on a stopped machine's last host.
int reach_logs(struct api_call *call, const struct machine_entry *entry, json_t *question);
// Connects to the control socket of the machine in the parameter `name`, wherever it is. The caller
// closes the client.
int reach_control(struct api_call *call, struct control_client **client);
// Calls a method on another host. Takes ownership of `params`. Sets call->result.
int reach_host(struct api_call *call, const char *host, const char *method, json_t *params);
