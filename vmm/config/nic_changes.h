// Changes what a NIC is connected to, and keeps the NIC.
#pragma once

#include "vmm/config/machine_config.h"

// Functions that return an int return 0, or -errno with a message.

int net_config_parse_mac(const char *text, uint8_t mac[6], struct error *err);
// Parses "net0=KIND[,...]", and adds the NIC with this number. It replaces an earlier one.
int machine_config_set_net(struct machine_config *config, const char *text, struct error *err);
// Whether both have the same kind, network, queues, ports and reach. The port of `ferry ssh`
// doesn't count, because each host chooses its own.
bool net_config_same_connection(const struct net_config *a, const struct net_config *b);
// Gives `net` these settings of `like`. It keeps its own port for `ferry ssh`, if it can.
int net_config_reconnect(struct net_config *net, const struct net_config *like, struct error *err);
// Like the two functions above, but only for published ports.
bool net_config_same_ports(const struct net_config *a, const struct net_config *b);
int net_config_take_ports(struct net_config *net, const struct net_config *like, struct error *err);
// Replaces a NIC's open ports with those of `ports`, and keeps its other rules.
void nic_rules_take_ports(struct nic_rules *rules, const struct nic_rules *ports);
// Writes a list of forwards, which may be NULL, without the port of `ferry ssh`.
enum { NET_FORWARDS_SIZE = 8192 };
void net_forwards_without_login(const char *forwards, char out[NET_FORWARDS_SIZE]);
