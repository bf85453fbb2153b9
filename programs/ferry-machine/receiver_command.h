// The part of `ferry receive` that runs after the command has executed ferry-machine.
#pragma once

#include "programs/ferry-machine/receiver.h"

// Listens, prints the address, and receives one machine, or many with receiver->keep. Returns the
// exit status, with a message if ferry itself fails.
int receiver_command_run(struct receiver *receiver, struct error *err);
