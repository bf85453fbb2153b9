// Lists of published ports, in the format of `ferry port --format json`.
#pragma once

#include <jansson.h>
#include <stdbool.h>

// Appends a NIC's forwards, such as "tcp=8080:80,udp=53", to `ports`. NULL means none.
void port_list_add(json_t *ports, const char *forwards);
// Writes "8080->80/tcp, 53->53/udp", and returns `out`. `with_login` includes the port that ferry
// chose for `ferry ssh`.
const char *port_list_format(const json_t *ports, bool with_login, char *out, size_t size);
