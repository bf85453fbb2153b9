// A VNC server (RFC 6143) for one viewer, in a process of its own. libvncserver speaks the
// protocol.
//
// The process has only two sockets: the viewer's, and the machine's stream (screen_stream.h). It
// can open no file and no socket, and a watchdog kills it when one of the two closes. There is no
// password: whoever passes the viewer's bytes on has checked its permissions.
#pragma once

#include "base/error.h"

// Starts the server, which gets a copy of `stream`. `name` is the title for viewers.
// Returns the viewer's socket, or -errno with a message.
int vnc_server_start(int stream, const char *name, struct error *err);
