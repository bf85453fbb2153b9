// The other side of programs/ferry/access/ssh_target.h: `ferry receive --stdio`.
#pragma once

#include "programs/ferry-machine/receiver.h"

// Reads the request from standard input, and listens. A new process receives the machine. The
// calling process prints the address and the plan, and serves the tunnel until standard input ends.
// If no source has connected by then, the new process exits, too. Returns the exit status.
int receive_by_ssh(struct receiver *receiver, struct error *err);
