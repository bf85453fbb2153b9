// A migration's way to a machine's networks: to the helpers of `user` networks, and to the frames
// that wait at taps.
#pragma once

#include "base/bytes.h"
#include "devices/net/user/user_request.h"

struct machine;

// Sends a request to the helper of the NIC that it names. `fd` (-1 for none) stays the caller's.
// For USER_REQUEST_DEPART the machine must be halted, and the NIC gives up its connection. Main
// thread. Returns 0, -ENODEV if that is no NIC of a `user` network, or another -errno.
int machine_forwarding_request(struct machine *machine, const struct user_request *request, int fd);
// virtio_net_take_waiting() and virtio_net_inject() for the NIC with this number, if there is one.
// Main thread.
void machine_forwarding_take_frames(struct machine *machine, unsigned nic,
                                    struct byte_writer *frames, size_t limit);
void machine_forwarding_inject_frames(struct machine *machine, unsigned nic,
                                      struct byte_reader *frames);
