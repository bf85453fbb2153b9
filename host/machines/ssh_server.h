// Finds the address of a machine's SSH server: a forwarded port of 127.0.0.1, or else the machine's
// address in a named network.
#pragma once

#include <netinet/in.h>
#include <stdbool.h>

#include "base/control/control_client.h"
#include "vmm/config/machine_config.h"

#define SSH_GREETING "SSH-2.0-ferry\r\n" // sent when only probing whether a server answers

// Whether the machine has a network through which its SSH server can be reached.
bool ssh_server_is_reachable(const struct machine_config *config);
// Returns false if the machine has no address yet. `config` is a struct machine_config.
bool ssh_server_find(const void *config, struct sockaddr_in *server);
// Connects to the SSH server of a cluster's machine that runs on this host: at the port that this
// host has chosen, or else in one of the named networks of the configuration in the cluster's
// record. Returns a socket, -EAGAIN if the server doesn't answer yet, or another -errno with a
// message.
int ssh_server_connect(struct control_client *machine, const struct machine_config *record,
                       struct error *err);
