// A guest's share of the host's ephemeral ports.
//
// Out of every eight unreserved ports, two are left to the host. The other six form three pairs,
// and a machine's seed selects one port from each pair. Guests therefore use at most three quarters
// of the ports together, and each guest half of that, without any coordination between them. Two
// shares overlap by about half, so a few busy guests can't use up another guest's share.
//
// The relay binds every socket to a port of the share and leaves the counting to the kernel, which
// knows about TIME_WAIT and lets TCP connections to different destinations use the same port.
#pragma once

#include "devices/net/user/user_socket.h"

// Starts out zeroed, and is loaded on first use.
struct user_port_share {
    uint32_t settings_checksum;   // of the sysctls from which `ports` was computed
    uint32_t check_at, report_at; // in seconds of CLOCK_MONOTONIC
    int allowance;                // the sockets that the guest may still open before `check_at`
    unsigned count, next;
    uint16_t ports[(UINT16_MAX + 1) / 8 * 3]; // a ring, least recently used first from `next`
};

struct user_relay;

// Like user_socket_connect(), but from an unpredictable port of the guest's share. If it finds no
// free port, or has to protect the host's conntrack table, it logs that and returns -ECONNREFUSED.
int user_port_share_connect(struct user_relay *relay, const union socket_address *to, int protocol);
