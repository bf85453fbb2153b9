// Connections to the screen of a machine, by its control socket.
#pragma once

#include "base/control/control_client.h"

// Returns -ENOTSUP with a message if the machine's process is too old to have a screen.
int screen_client_check(const struct control_client *machine, struct error *err);
// Both functions are for machines of this host, and return a socket, or -errno with a message.
// screen_client_picture()'s socket delivers one picture (vmm/screen/screen_stream.h).
// screen_client_vnc() starts a VNC server for one viewer, so no other thread may run.
int screen_client_picture(struct control_client *machine, struct error *err);
int screen_client_vnc(struct control_client *machine, const char *name, struct error *err);
