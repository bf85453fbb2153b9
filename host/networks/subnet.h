// IPv4 subnets, and which ones this host doesn't use yet.
#pragma once

#include <jansson.h>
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
// These two write to `out`, which has SUBNET_TEXT_SIZE or SUBNET_ADDRESS_SIZE bytes, and return it.
char *subnet_format(const struct subnet *subnet, char *out);
char *subnet_format_address(uint32_t address, char *out);
uint32_t subnet_mask(const struct subnet *subnet);
bool subnet_overlaps(const struct subnet *a, const struct subnet *b);

// Parses "10.1.2.3". Returns 0 if the text is no address.
uint32_t subnet_parse_address(const char *text);
// Checks that a machine can have the address. Returns 0, or -EINVAL with a message.
int subnet_check_address(const struct subnet *subnet, uint32_t address, struct error *err);
// Chooses an address that no object in the list `taken` has as "ip", in the upper half of the
// subnet if possible. The same MAC address always gets the same IP address, if that is free.
// Returns 0, or -ENOSPC with a message.
int subnet_choose_address(const struct subnet *subnet, const char *mac, const json_t *taken,
                          uint32_t *address, struct error *err);

// Chooses a /24 that overlaps none of `taken`. Returns 0, or -ENOSPC with a message.
int subnet_choose(const struct subnet *taken, unsigned count, struct subnet *subnet,
                  struct error *err);
