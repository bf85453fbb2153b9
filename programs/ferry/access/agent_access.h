// How subcommands reach the guest agent of a machine.
#pragma once

#include "programs/ferry/access/machine_link.h"
#include "vmm/control/agent_client.h"

enum {
    AGENT_TURN_MS = 15000,   // how long to wait while other clients use the agent
    AGENT_ANSWER_MS = 10000, // for requests that the agent answers immediately
    AGENT_OUTPUT_MS = 60000, // for answers with the output of a command
};

// A connection as from machine_client_connect_agent(), to a machine of this host or, with
// common->in_cluster, on any host of the cluster.
struct agent_link {
    struct machine_link link;
    struct agent_client *client; // NULL if there is no connection
};
int agent_link_open(struct agent_link *agent, const struct common_options *common, const char *name,
                    bool thaw, struct error *err);
// Does nothing if it isn't open.
void agent_link_close(struct agent_link *agent);
// Connects, calls one command and closes the connection.
int agent_link_call(const struct common_options *common, const char *name, const char *command,
                    json_t *arguments, int timeout_ms, json_t **result, struct error *err);

// Adds "addresses" to each of these machines (results of `query`) whose agent answers soon: an
// array of its IP addresses, without those that are only valid inside the guest or on one link.
// Asks all of them at the same time.
void agent_access_add_addresses(const struct runtime_dir *dir, json_t *machines);
