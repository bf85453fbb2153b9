// Port forwards: [ADDRESS[%INTERFACE]/]PORT[-PORT][:PORT[-PORT]], with the host's ports first.
// Configurations of 0.3.0 may also have ~PORT[-PORT], "all", "auto" and "none". These are parsed,
// so that such a machine can be changed, but only "none" can be opened.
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
    char interface[32];   // of the host, "" for all
    uint16_t first, last; // ports of the host; 0 if they are not given as numbers
    uint16_t guest_first; // the guest's port for `first`
};

// Returns 0, or -errno with a message that names the wrong part.
int port_forward_parse(const char *text, struct port_forward *forward, struct error *err);
// Checks whether the host's ports are free. Returns 0, or -EADDRINUSE with a message that names the
// port.
int port_forward_check_free(const struct port_forward *forward, bool tcp, struct error *err);
// Does the same for a valid list such as "tcp=8080:80,udp=53". NULL is an empty list.
int port_forwards_check_free(const char *forwards, struct error *err);
// Parses the first entry of such a list. Returns false if it has no port numbers.
bool port_forwards_read_entry(const char *entry, struct port_forward *forward);
// Returns the rest of the list after its first entry, or NULL.
const char *port_forwards_next_entry(const char *entry);
// Gets a non-blocking socket, which listens or has IP_PKTINFO, and which is closed afterwards.
// Returns 0 or -errno.
typedef int port_forward_taker(void *opaque, int fd, bool tcp, uint16_t guest_port);
// Binds the ports of such a list. Without an address, a port is bound for IPv4 and for IPv6.
// Returns 0, or -errno with a message for the first port that fails.
int port_forwards_open(const char *forwards, port_forward_taker *take, void *opaque,
                       struct error *err);
// Checks that the host has the address and the interface, and that this user may listen on the
// ports. Returns 0 or -errno with a message.
int port_forward_check_allowed(const struct port_forward *forward, bool tcp, struct error *err);
// Returns the first port of 127.0.0.1 that such a list forwards to the guest's SSH server, or 0.
uint16_t port_forwards_find_ssh(const char *forwards);
// Whether the list `given` has each entry of `wanted`. Commas separate the entries, and NULL is an
// empty list. The port for `ferry ssh` doesn't count, because each host chooses its own.
bool port_forwards_cover(const char *given, const char *wanted);
// A helper closes the published ports only after its machine's process has exited. It sets this
// mark while they are open for that process, so that commands can wait for them. *mark is a
// descriptor, or -1. `machine_path` is the machine's directory in the runtime directory.
void port_forwards_mark(int *mark, const char *machine_path, bool are_open);
bool port_forwards_are_marked(int runtime_dir, const char *name);
// Whether a socket at the address `outer` also occupies `inner`. "" means all addresses.
bool port_forward_address_covers(const char *outer, const char *inner);
// Whether two forwards with the same protocol need the same host port.
bool port_forward_overlaps(const struct port_forward *a, const struct port_forward *b);
// The same for two lists, either of which may be NULL.
bool port_forwards_overlap(const char *forwards, const char *others);
// Returns 0, or -EINVAL with a message if two entries of such a list need the same port.
int port_forwards_check_distinct(const char *forwards, struct error *err);
