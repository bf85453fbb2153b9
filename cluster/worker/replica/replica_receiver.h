// The receiving side of replication: a listener that forks a receiver for each connection. A
// receiver only accepts the machine, epoch and peer that one of this host's jobs names.
#pragma once

#include <jansson.h>

#include "base/error.h"

// The worker for the job REPLICA_LISTENER, which has "listen", an address as for migrations, and
// the TLS files for replica_link_secure(). It reports {port}, or {problem} while it can't listen,
// and runs until the job is canceled.
int replica_receiver_listen(json_t *request, struct error *err);
