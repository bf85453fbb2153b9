// Connects many clients with the one port of ferry-guest (docs/internals/guest-program.md). The hub
// reads only the headers of frames, and has no state that must migrate. Main thread only.
//
//   clients --+-- hub -- port                          while the machine runs here
//   clients --+-- hub -- link -- the new host's hub    after a migration, in a helper
#pragma once

#include "base/guest_link/guest_frame.h"
#include "devices/net/user/user_stream.h"

struct guest_hub;

enum { GUEST_HUB_WRITE_SIZE = 4096 };

// The hub makes none of these calls after guest_hub_detach().
struct guest_hub_machine {
    // Before that, clients hear nothing. A closed port would end the sessions that they resume.
    bool (*has_started)(void *opaque);
    bool (*is_open)(void *opaque);
    // Sends up to GUEST_HUB_WRITE_SIZE bytes to the guest: all or none.
    bool (*write)(void *opaque, const void *bytes, size_t length);
    size_t (*read)(void *opaque, void *bytes, size_t size);
    char *(*stats)(void *opaque); // JSON, which the hub frees; or NULL
    void (*kill)(void *opaque);   // may call guest_hub_detach()
};

// Returns NULL with errno on failure.
struct guest_hub *guest_hub_create(const struct guest_hub_machine *machine, void *opaque);
// Call guest_hub_serve() when this descriptor is readable, and when the port has changed.
int guest_hub_descriptor(const struct guest_hub *hub);
void guest_hub_serve(struct guest_hub *hub);

// Adds a client, and takes ownership of `fd`. With a `key` of USER_STREAM_KEY_SIZE bytes, the
// connection uses TLS. Returns false if there are too many clients.
bool guest_hub_add_client(struct guest_hub *hub, int fd, const uint8_t *key);
// Whether the machine is killed when one of the current clients disconnects.
bool guest_hub_has_owner(const struct guest_hub *hub);
bool guest_hub_has_had_client(const struct guest_hub *hub);
// Sends a frame without contents to all clients.
void guest_hub_announce(struct guest_hub *hub, uint8_t type);
// Reports a panic message from the console to current and future clients, until the guest responds
// to one of them or is reset. The hub copies `reason`.
void guest_hub_suspect_panic(struct guest_hub *hub, const char *reason);
// Sends the counters with the request number 0, for clients that ask after the machine stops.
void guest_hub_send_last_stats(struct guest_hub *hub);
void guest_hub_set_guest_clock(struct guest_hub *hub);

// For the target of a migration: the guest's sessions wait for their clients. With
// `awaits_successor`, the machine survives the loss of its owner until a new one has taken over.
void guest_hub_expect_clients(struct guest_hub *hub, bool awaits_successor);
// For the source: takes ownership of `link`, a client of the target's hub, and of `forwarder`, the
// socket of a helper in guest_hub_forward(). A call with -1 for both closes them.
void guest_hub_prepare_forwarding(struct guest_hub *hub, int forwarder, int link,
                                  const uint8_t *key);
// The machine has stopped. `reason` must outlive the hub.
void guest_hub_detach(struct guest_hub *hub, const char *reason);
// Afterwards, passes the clients to the prepared forwarder, if any. Waits a few seconds at most.
void guest_hub_pass_clients(struct guest_hub *hub);
// Reports the machine's exit to the remaining clients, and frees the hub. NULL is allowed.
void guest_hub_finish(struct guest_hub *hub);
// Receives a link and clients from guest_hub_pass_clients(), and forwards them until they have
// gone.
void guest_hub_forward(int socket);

// Queues a frame on a client's socket.
void guest_hub_put(struct user_stream *stream, const struct guest_frame *frame);
// Whether a client has killed the machine because its command has succeeded. NULL is allowed.
bool guest_hub_has_succeeded(const struct guest_hub *hub);
