// A network's DHCP and DNS server: a dnsmasq of its own, which serves only the network's bridge.
//
// dnsmasq runs as another user. It reads which machine has which name from the files in "hosts", so
// guests can't choose their names.
#pragma once

#include "host/networks/network.h"

// `directory` is the network's directory.
bool network_dns_is_running(const char *directory);
// Also whether it was started as this version does it.
bool network_dns_is_current(const char *directory);
// Replaces a running server.
int network_dns_start(const struct network *network, const char *directory, struct error *err);
int network_dns_stop(const char *directory, struct error *err);
// The server reads the names again.
int network_dns_reload(const char *directory, struct error *err);
