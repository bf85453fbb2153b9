// Who gets the events of a control server (control_server.h).
#pragma once

#include <stdbool.h>

struct control_server;

// If this is false, no client will ever see an event that is sent now.
bool control_server_has_subscribers(const struct control_server *server);
