// IPv4 subnets, and which ones this host doesn't use yet.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

// Addresses are in host byte order.
struct subnet {
    uint32_t address; // the first address
    unsigned prefix;  // 0: no subnet
};
enum { SUBNET_TEXT_SIZE = 20, SUBNET_ADDRESS_SIZE = 16 };

// Parses "10.1.2.0/24". The prefix is from 8 to 29.
int subnet_parse(const char *text, struct subnet *subnet, struct error *err);
// Write to `out`, which has SUBNET_TEXT_SIZE or SUBNET_ADDRESS_SIZE bytes. Return `out`.
char *subnet_format(const struct subnet *subnet, char *out);
char *subnet_format_address(uint32_t address, char *out);
uint32_t subnet_mask(const struct subnet *subnet);
bool subnet_overlaps(const struct subnet *a, const struct subnet *b);

// Reads the destinations of this host's routes, except the default route. Returns how many there
// are, at most `limit`, or -errno with a message.
int subnet_read_routes(struct subnet *routes, unsigned limit, struct error *err);
// Chooses a /24 that overlaps none of `taken`. Returns 0, or -ENOSPC with a message.
int subnet_choose(const struct subnet *taken, unsigned count, struct subnet *subnet,
                  struct error *err);
