// The machine's end of a connection to a viewer (screen_stream.h). Main thread only.
//
// It compares each row with a checksum of what the viewer has, and sends it if they differ. It
// reads further rows only when the viewer has taken the last ones. So it needs 100 KiB for a screen
// of any size, and a slow viewer gets fewer pictures.
#pragma once

#include <uv.h>

#include "devices/screen/keys.h"
#include "vmm/screen/screen_clipboard.h"

struct screen_viewer;

// Takes ownership of the socket, also on failure. With `once`, the viewer gets one picture, and its
// input is ignored. When the connection has closed, the viewer frees itself and sets *viewer to
// NULL. `clipboard` names the machine. Returns 0, or -errno with a message.
int screen_viewer_create(struct screen_viewer **viewer, uv_loop_t *loop,
                         struct screen_clipboard *clipboard, int fd, bool once, struct error *err);
// Call it on MACHINE_EVENT_SCREEN.
void screen_viewer_changed(struct screen_viewer *viewer);
// Call it when the guest has copied a text.
void screen_viewer_copied(struct screen_viewer *viewer);
// Adds the keys that the viewer holds down to *keys, and sets *buttons if it holds a button.
void screen_viewer_add_held(const struct screen_viewer *viewer, struct key_set *keys,
                            bool *buttons);
// Ends the connection without using the machine. The loop must run once more.
void screen_viewer_destroy(struct screen_viewer *viewer);
