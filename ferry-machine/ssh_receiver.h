// The other side of cli/access/ssh_target.h: `ferry receive --stdio`.
#pragma once

#include "ferry-machine/receiver.h"

// Reads the request from standard input, listens, and prints the address. Then a process of its own
// receives the machine. This one returns when standard input ends; if no source has connected by
// then, the other one ends, too. Returns the exit status.
int receive_by_ssh(struct receiver *receiver, struct error *err);
