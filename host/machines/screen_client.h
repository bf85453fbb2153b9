// Connections to the screen of a machine, by its control socket.
#pragma once

#include "base/control/control_client.h"
#include "vmm/screen/screen_stream.h"

// Both functions are for machines of this host, and return a socket, or -errno with a message.
// screen_client_picture()'s socket delivers one picture (vmm/screen/screen_stream.h).
// screen_client_vnc() starts a VNC server for one viewer, so no other thread may run.
int screen_client_picture(struct control_client *machine, struct error *err);
int screen_client_vnc(struct control_client *machine, const char *name, struct error *err);
// Presses the keys (devices/screen/keys.h) in order, holds them, and releases them. Returns 0 or
// -errno with a message.
int screen_client_press(struct control_client *machine, const uint32_t *keys, unsigned count,
                        uint64_t hold_ns, struct error *err);

// Receives one picture, whose pixels become three bytes each: red, green and blue. Returns 0 or
// -errno with a message. The caller frees the pixels in either case.
int screen_client_receive(int fd, struct screen_copy *copy, struct error *err);
// Writes such a picture. Returns false with errno.
bool screen_client_write_ppm(const struct screen_copy *copy, FILE *file);
