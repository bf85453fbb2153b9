// Detects long-lived TCP connections whose other side has disappeared. By default such a connection
// seems alive: for two hours if it is idle, and for a quarter of an hour if data was sent. After an
// interruption of the network, sent data waits for the next retransmission, which can take as long
// as the interruption itself.
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <sys/socket.h>

// Returns a new connection, whose socket doesn't block, or -errno. `deadline_ns` is on
// CLOCK_MONOTONIC.
int tcp_connect(const struct sockaddr *address, socklen_t length, uint64_t deadline_ns);
// Whether the peer of a connection has the same address as this end, or a loopback address.
bool tcp_has_local_peer(int fd);

// From now on, the connection ends with ETIMEDOUT if the other side is unresponsive for about
// `limit_ms`: if it does not acknowledge sent data, or does not answer probes while no data is
// sent. With `may_pause`, the other side may leave data unread for any time, as a pager does. Then
// only idle connections are probed, because the kernel counts a full window as silence.
void tcp_limit_silence(int fd, unsigned limit_ms, bool may_pause);
// After that, lets an idle connection wait this long for its first probe. Sent data keeps its
// limit.
void tcp_delay_probes(int fd, int seconds);
// Probes an idle connection often, so that firewalls and NAT don't forget it. Lost probes end the
// connection only after minutes.
void tcp_keep_open(int fd);
