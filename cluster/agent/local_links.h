// The agent's connections to the machines of this host: one for each, which stays open.
//
// The machine reports its events there, which end the agent's sleep. So the agent doesn't ask a
// machine again and again. An event only says that something has changed, and the agent then asks
// for everything. It also does so now and then without an event, because one may be lost.
//
// The end of a connection proves nothing: only the machine's lock shows that its process has ended.
#pragma once

#include "base/control/control_client.h"
#include "cluster/agent/local_machines.h"

// Returns the connection to a machine, and opens it if there is none. What is remembered of the
// machine may not be valid any more after this. Returns NULL with a message on failure.
struct control_client *local_link_open(struct local_machines *machines, const char *uuid,
                                       int timeout_ms, struct error *err);
void local_link_close(struct local_machines *machines, const char *uuid);
void local_links_free(struct local_machines *machines);

// Remembers what the machine has just reported, unless something has happened since. Returns
// whether it is remembered.
bool local_link_remember(struct local_machines *machines, const char *uuid,
                         const struct local_report *report);
// Fills in what is remembered. Returns false if the machine must be asked.
bool local_link_recall(struct local_machines *machines, const char *uuid,
                       struct local_report *report);
