// Waits for an incoming migration, and then runs the machine in this process.
#pragma once

#include "host/machines/receive_request.h"

// Starts listening. Returns STATUS_OK, or another exit status with a message.
int receiver_open(struct receiver *receiver, struct error *err);
// Waits for a source, and becomes its machine. Returns the exit status.
int receiver_run(struct receiver *receiver, struct error *err);
// Becomes the machine of a source that has connected already (migrate/acceptor.h). Call it in a
// process that a receiver has forked. Returns the exit status.
int receiver_take(struct receiver *receiver, const struct channel *control,
                  const struct migrate_hello *hello, struct error *err);
