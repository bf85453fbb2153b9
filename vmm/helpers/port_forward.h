// Port forwards, in the notation of passt: [ADDRESS[%INTERFACE]/]PORT[-PORT][:PORT[-PORT]], with
// the host's ports first. ~PORT[-PORT] excludes ports. "all", "auto" and "none" are also allowed.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

enum {
    PORT_FORWARDS_LIMIT = 64, // for each network
    PORT_FORWARD_SIZE = 100,  // size of the text, with its terminating zero
};

// The ports of 127.0.0.1 that ferry chooses for `ferry ssh`. They are below the ports that Linux
// gives to clients, which come and go.
enum { LOGIN_FIRST_PORT = 20000, LOGIN_PORTS = 10000 };
#define LOGIN_FORWARD "tcp=127.0.0.1/%hu:22"

static inline bool port_is_for_login(uint16_t port)
{
    return port >= LOGIN_FIRST_PORT && port < LOGIN_FIRST_PORT + LOGIN_PORTS;
}

struct port_forward {
    char address[64];     // address of the host, "" for all
    uint16_t first, last; // ports of the host; 0 if they are not given as numbers
    uint16_t guest_first; // the guest's port for `first`
};

// Returns 0, or -errno with a message that names the wrong part.
int port_forward_parse(const char *text, struct port_forward *forward, struct error *err);
// Checks whether the host's ports are free. Returns 0, or -EADDRINUSE with a message that names the
// port.
int port_forward_check_free(const struct port_forward *forward, bool tcp, struct error *err);
// Does both for a list such as "tcp=8080:80,udp=53". NULL is an empty list.
int port_forwards_check_free(const char *forwards, struct error *err);
// Checks that the host has the address, and that this user may listen at the ports. Returns 0 or
// -errno with a message.
int port_forward_check_allowed(const struct port_forward *forward, bool tcp, struct error *err);
// Returns the first port of 127.0.0.1 that such a list forwards to the guest's SSH server, or 0.
uint16_t port_forwards_find_ssh(const char *forwards);
// Whether the list `given` has each entry of `wanted`. Commas separate the entries, and NULL is an
// empty list. The port for `ferry ssh` doesn't count, because each host chooses its own.
bool port_forwards_cover(const char *given, const char *wanted);
