// A client host runs machines like other hosts, but holds no log and no store
// (docs/reference/cluster.md). Instead of a member, it has:
//
// - A proxy: a Unix socket where the other parts of ferryd reach the store, as they would reach a
//   local member. The proxy forwards each connection unchanged to a member, over TLS with this
//   host's certificate. It neither stores nor repeats anything. If a connection breaks, the caller
//   handles that like any other lost connection.
// - A port for clients: consoles, logs and the client protocol of this host. Clients that ask for
//   the store there get the members' addresses.
// - A poll of the leader. It fetches the members' addresses and the revoked certificates, detects
//   that this host has been removed, and renews the host's certificate. The leader reports when
//   there is something new. Without that, there is a poll every ten seconds.
//
// Everything runs on the loop's thread, except the polls, which run on the loop's thread pool.
#pragma once

#include <uv.h>

#include "base/error.h"
#include "cluster/member/member.h"
#include "cluster/store/client/client.h"

struct client_host;

// `options` are those of a member, without listen_peer. `store` is the proxy's path. The caller
// keeps both, unchanged, until client_host_free(). The polls follow `route`.
int client_host_start(struct client_host **host, uv_loop_t *loop,
                      const struct member_options *options, const char *store,
                      struct store_route *route, struct error *err);
// Like member_certificate_fault() and member_certificate_fault_later().
const char *client_host_certificate_fault(struct client_host *host,
                                          const struct tls_subject *subject);
const char *client_host_certificate_fault_later(struct client_host *host,
                                                const struct tls_subject *subject);
// Like member_dial_host().
struct connection *client_host_dial_host(struct client_host *host, const char *address,
                                         const struct connection_callbacks *callbacks, void *owner);
// Like member_reload_tls().
int client_host_reload_tls(struct client_host *host, struct error *err);
// Closes everything. The loop must run until the handles are closed. Then call client_host_free().
void client_host_stop(struct client_host *host);
void client_host_free(struct client_host *host);
