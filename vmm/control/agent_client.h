// A client of the QEMU guest agent (qemu-ga): JSON objects, one a line, over a stream that a
// machine has connected to the agent (vmm/machine_agent.h). The calls block.
//
//   client: 0xff {"execute": "guest-sync-delimited", "arguments": {"id": 7}}
//   agent:  0xff {"return": 7}                  whatever came before was for an earlier client
//   client: {"execute": "guest-ping"}
//   agent:  {"return": {}}   or   {"error": {"class": "...", "desc": "..."}}
//
// The guest is not trusted. An answer is limited in size and time, and its texts may contain
// anything: check them, or pass them to printable_make(), before they are printed.
#pragma once

#include <jansson.h>

#include "base/control/control_client.h"
#include "base/error.h"

struct agent_client;

// Takes ownership of the stream socket, also on failure. Returns 0 or -ENOMEM.
int agent_client_create(struct agent_client **client, int fd, struct error *err);
// Connects through the control socket of a machine of this host. Waits up to `timeout_ms` while
// other clients use the agent. With `thaw`, the machine thaws the guest's file systems after this
// connection, even if this process is killed.
int agent_client_connect(struct control_client *control, bool thaw, int timeout_ms,
                         struct agent_client **client, struct error *err);
void agent_client_close(struct agent_client *client);

// Calls a command and waits for its answer. Takes ownership of `arguments` (NULL for none). *result
// returns a new reference; `result` may be NULL. Returns -EREMOTEIO with the agent's message if it
// refuses, -ETIMEDOUT, -ECONNRESET if the connection has closed, or -EPROTO if the answer is wrong.
// After an error other than -EREMOTEIO, the connection can only be closed.
int agent_client_call(struct agent_client *client, const char *command, json_t *arguments,
                      int timeout_ms, json_t **result, struct error *err);
// Returns an array of the guest's IP addresses, without those that are only valid inside the guest
// or on one link. NULL is an error of agent_client_call().
json_t *agent_client_addresses(struct agent_client *client, int timeout_ms, struct error *err);
