// Parses network addresses: "NAME:PORT", "10.0.0.1:PORT", "[fd00::1]:PORT". All code uses this
// parser.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { HOST_SIZE = 256, PORT_SIZE = 6 };

struct host_port {
    char host[HOST_SIZE]; // without brackets
    char port[PORT_SIZE]; // from 0 to 65535; "" if it is optional and missing
};

// Parses the first `length` bytes of `text`. Returns false if they are no valid address. An IPv6
// address needs brackets, because its end would look like a port.
bool host_port_parse_part(const char *text, size_t length, bool port_is_optional,
                          struct host_port *out);
bool host_port_parse(const char *text, struct host_port *out);
// Parses "PORT" or "FIRST-LAST", which must be followed by `delimiter` or the end of `text`.
// Returns false unless the ports are between 1 and 65535, and in ascending order.
bool host_port_parse_range(const char *text, char delimiter, uint16_t *first, uint16_t *last);
