// The helper of a `user` network. It runs the relay and the engine (devices/net/user/), binds the
// published ports, and starts both again if one exits. After a migration it outlives the machine's
// process for as long as the relay forwards, and answers at a socket in the runtime directory. On
// the machine's new host, it keeps the links of former hosts while the machine restarts.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/ids.h"

// Returns -ENOSYS with a message if libslirp is not installed. Loads that library into this
// process.
int helper_user_net_check(struct error *err);

struct helper_user_net_options {
    const char *forwards; // entries "tcp=SPEC" or "udp=SPEC", separated by commas; or NULL
    const char *allow;    // a list for net_reach_parse(); or NULL
    // The machine's directory in the runtime directory. NULL: connections don't outlast a
    // migration.
    const char *machine_path;
    bool at_once; // fail if the ports can't be bound now, instead of waiting until they are free
};
// *socket provides connections for devices/net/net_stream.h, and takes the requests of
// devices/net/user/user_request.h. Returns 0 or -errno with a message.
int helper_user_net_start(const struct helper_user_net_options *options, int *socket,
                          struct error *err);

// ---- the socket of a helper that forwards (host/machines/forwarding.h is its client) ----

#define FORWARDING_SOCKET_PREFIX ".fwd-"

// A connection has one request. The answer is the helper's description in JSON, or nothing if the
// helper refuses. The layout is fixed, because helpers outlast upgrades.
enum forwarding_request_kind {
    FORWARDING_DESCRIBE = 1,
    FORWARDING_END,       // the connection closes when the ports are free
    FORWARDING_LIMIT,     // end `limit_ns` after the first such request; 0 removes the limit
    FORWARDING_TAKE_BACK, // with the helper's end of the socket of the machine's next process
    FORWARDING_RELEASE,   // like END, but the frames of former hosts keep passing through
};
struct forwarding_request {
    uint64_t kind, limit_ns;
    // The new name for TAKE_BACK, sent without padding so that other requests keep their 0.4.0
    // size.
    char name[NAME_LIMIT + 1];
};
