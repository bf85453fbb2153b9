// The agent's connections to the machines of this host: one for each, which stays open.
//
// A machine's events wake the agent, so it doesn't have to poll. An event only says that something
// has changed; the agent then queries the full status. It also queries occasionally without an
// event, in case one was lost.
//
// The end of a connection proves nothing: only the machine's lock shows that its process has
// exited.
#pragma once

#include "base/control/control_client.h"
#include "cluster/agent/local_machines.h"

// Returns the connection to a machine, and opens it if there is none. This may invalidate the
// machine's cached report. Returns NULL with a message on failure.
struct control_client *local_link_open(struct local_machines *machines, const char *uuid,
                                       int timeout_ms, struct error *err);
void local_link_close(struct local_machines *machines, const char *uuid);
void local_links_free(struct local_machines *machines);

// Caches the machine's report, unless an event has arrived since. Returns whether the report was
// cached.
bool local_link_remember(struct local_machines *machines, const char *uuid,
                         const struct local_report *report);
// Copies the cached report. Returns false if the machine must be queried.
bool local_link_recall(struct local_machines *machines, const char *uuid,
                       struct local_report *report);
