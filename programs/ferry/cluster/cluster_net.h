// The parts of `ferry net` for a cluster's networks.
#pragma once

#include <jansson.h>

#include "programs/ferry/options.h"

// Creates a network from the parameters of network.create, which it takes ownership of. Then it
// names the hosts that refuse the network. Returns 0, or -errno with a message.
int cluster_net_create(const struct common_options *common, json_t *params, struct error *err);
// Checks the network that the command names, and prints the result. Returns the exit status, or
// -errno with a message.
int cluster_net_check(const struct common_options *common, struct error *err);
// Warns that a migration breaks connections through NAT. `machine` is the result of vm.show.
void cluster_net_warn_of_nat(const struct common_options *common, const json_t *machine);
