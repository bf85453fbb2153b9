// The methods and events of a machine's control socket (docs/reference/control.md).
// base/control/control_server.h is the transport.
#pragma once

#include <jansson.h>
#include <uv.h>

#include "base/error.h"
#include "vmm/machine.h"

struct control;

// Serves the control socket. `listen_fd` is the bound control.sock, which the control owns on
// success. `machine` must outlive the control.
int control_create(struct control **control, uv_loop_t *loop, int listen_fd,
                   struct machine *machine, struct error *err);
struct control_service;
// Adds the methods of another module. `service` must outlive the control, which adds it to its
// linked list (service->more).
void control_add_service(struct control *control, struct control_service *service);
// Like control_server_defer().
void control_defer(struct control *control, const char *const *prefixes);
// Sets the reason why the machine does not start yet. `query` returns it, and subscribers get an
// event. NULL means that the machine no longer waits.
void control_set_waiting(struct control *control, const char *reason);
// The process only exists for an offline migration, so "resume" must not boot its guest.
void control_set_offline(struct control *control);
// Sends an event of another module. Takes ownership of `data`.
void control_event(struct control *control, const char *event, json_t *data);
// Whether an event that is sent now may reach a client.
bool control_has_subscribers(const struct control *control);
// NULL is allowed.
void control_destroy(struct control *control);

// Sends the event to subscribers. The machine's listener calls this.
void control_machine_event(struct control *control, enum machine_event event);
void control_device_event(struct control *control, const char *event, const char *id,
                          const char *reason);
// Calls `done` after all queued data was sent to clients, or after a second.
void control_drain(struct control *control, void (*done)(void *opaque), void *opaque);

// Checks the epoch for methods that change which process runs the machine: for a managed machine,
// `params` must contain its epoch ("epoch"). Returns 0 or -EPERM.
int control_check_epoch(const struct machine *machine, const json_t *params, struct error *err);

// Reads the parameters of a call about the lease. `deadline_ns` may be NULL. *name points into
// `params`. Returns 0 or -EINVAL with a message. Any thread.
struct machine_lease_name;
int control_read_lease(const json_t *params, struct machine_lease_name *name, uint64_t *deadline_ns,
                       struct error *err);

// Emits an event if a disk started failing or hanging, or recovered. Call it every few seconds.
void control_check_disks(struct control *control);
// Whether a client killed the machine.
bool control_was_killed(const struct control *control);
// Returns a new object that describes why and how a machine stopped, for the event "stopped" and
// exit.json.
json_t *control_exit_status(struct machine *machine);
