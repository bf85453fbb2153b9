#include "cluster/api/web/console.h"
#include "cluster/api/web/events.h"
#include "cluster/api/web/web_stream.h"

const struct web_stream_route web_stream_routes[] = {
    {.path = "/v1/events",
     .summary = "The event stream, as server-sent events.",
     .open = events_open},
    {.path = "/v1/machines/{name}/console",
     .summary = "The serial console, as a WebSocket with binary frames.",
     .open = console_open,
     .is_socket = true},
    {.path = "/v1/machines/{name}/screen",
     .summary = "The screen, as a WebSocket with the VNC protocol in binary frames.",
     .open = console_open_screen,
     .is_socket = true},
    {0},
};
