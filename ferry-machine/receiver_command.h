// What `ferry receive` does once ferry-machine has replaced it.
#pragma once

#include "ferry-machine/receiver.h"

// Listens, prints where, and receives one machine, or many with receiver->keep. Returns the exit
// status, with a message if ferry itself fails.
int receiver_command_run(struct receiver *receiver, struct error *err);
