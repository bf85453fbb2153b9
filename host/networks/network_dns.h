// A network's DHCP and DNS server: a dnsmasq of its own, which serves only the network's bridge.
//
// dnsmasq runs as another user. It reads which machine has which name from the files in "hosts", so
// guests can't choose their names.
#pragma once

#include "host/networks/network.h"

// `directory` is the network's directory.
bool network_dns_is_running(const char *directory);
// Whether the server runs in the host's network namespace, and the caller in another one.
bool network_dns_is_out_of_reach(const char *directory);
// Whether the server is running, and was started with this version's options.
bool network_dns_is_current(const char *directory);
// Makes this inotify descriptor report the server's exit. Returns whether the server runs.
bool network_dns_watch(const char *directory, int inotify);
// Runs dnsmasq without starting a server.
int network_dns_try(struct error *err);
// Replaces a running server.
int network_dns_start(const struct network *network, const char *directory, struct error *err);
int network_dns_stop(const char *directory, struct error *err);
// Makes dnsmasq reread the names and addresses. Deletes each DHCP lease that gives the "ip" of one
// of the `nics` to another "mac".
int network_dns_reload(const struct network *network, const char *directory, const json_t *nics,
                       struct error *err);
// Returns the leases as a new array of objects with "mac" and "ip".
json_t *network_dns_leases(const char *directory);
// Writes the NICs of a cluster's network, which its server reads instead of "hosts".
int network_dns_write_nics(const struct network *network, const char *directory, const json_t *nics,
                           struct error *err);
