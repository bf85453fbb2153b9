// A connection to ferry-guest, the program that cloud-init starts in machines from images
// (docs/internals/guest-program.md). The connection follows the machine through migrations.
//
// A client has one session at a time, and a thread that carries the session's bytes. The calls
// block. Only guest_client_stats() may run at the same time as another call.
#pragma once

#include <jansson.h>

#include "base/control/control_client.h"
#include "base/guest_link/guest_message.h"
#include "vmm/runtime_dir.h"

struct guest_client;

// Whether a machine runs, and the program in it, according to its answer to "query".
bool guest_program_can_answer(const json_t *summary);

// Connects to a running machine of this host. The program needn't run yet. Returns 0 or -errno with
// a message: -ENOTSUP if the machine has no port for the program.
int guest_client_open(struct guest_client **client, const struct runtime_dir *dir, const char *name,
                      struct error *err);
// Turns a connection to a cluster machine's control proxy into a socket that leads to the machine's
// hub. Takes ownership of `proxy`. Returns the socket, or -errno with a message.
int guest_client_dial_proxy(struct control_client *proxy, struct error *err);
// Connects through that socket, and doesn't reconnect if it closes. Takes ownership of `proxy`.
int guest_client_open_proxied(struct guest_client **client, struct control_client *proxy,
                              struct error *err);
// Returns a new socket after "guest.connect", or -errno with a message. -ESRCH is final.
typedef int guest_client_dial(void *opaque, struct error *err);
// Connects to a machine of a cluster. The client's thread dials again when the connection breaks.
int guest_client_open_dialing(struct guest_client **client, guest_client_dial *dial, void *opaque,
                              struct error *err);
// Ends the session, which kills its command or thaws the file systems. NULL is allowed.
void guest_client_close(struct guest_client *client);

// All later waits for the guest fail with -EINTR while `stop_fd` is readable (-1: never), and with
// -ETIMEDOUT after `deadline_ns` (CLOCK_MONOTONIC; UINT64_MAX: never).
void guest_client_limit(struct guest_client *client, int stop_fd, uint64_t deadline_ns);

struct guest_state {
    bool program_runs;
    bool has_crashed;
    bool was_reset;   // since the last session has begun
    unsigned resets;  // since the connection was opened
    bool has_stopped; // the machine has reported that it stopped
    bool is_lost;     // the connection has closed for good
    bool has_migrated;
    bool is_moving;  // the session was interrupted for guest_client_hand_over()
    char reason[32]; // of the machine's exit, such as "killed"
};
struct guest_state guest_client_state(struct guest_client *client);
// Waits until the program runs. Returns 0 or -errno with a message: -ETIMEDOUT, -EINTR, or
// -ECONNRESET if the guest has crashed or the machine has stopped.
int guest_client_await_program(struct guest_client *client, int timeout_ms, struct error *err);

// Ends the previous session, and starts one. Its channel belongs to the client, and fails after
// `silence_ms` without progress (-1: never). With `is_patient`, the guest keeps the session while a
// broken connection to a cluster is made again. Returns NULL with a message.
struct guest_channel *guest_client_begin(struct guest_client *client, int silence_ms,
                                         bool is_patient, struct error *err);
// Returns `result`, which comes from a call on the channel. If the session has broken off, replaces
// the message with the reason.
int guest_client_explain(struct guest_client *client, int result, struct error *err);

// Lets the next session fail with `is_moving` once the machine's new host is ready for it.
void guest_client_allow_move(struct guest_client *client);
// Appends the session to the caller's `state` and sends both to the new host. Returns whether that
// host confirmed that it now owns the session and the machine.
bool guest_client_hand_over(struct guest_client *client, struct byte_writer *state);
// On the new host, receives that state, which is untrusted, and empty if the sender is lost.
void guest_client_take_over(struct guest_client *client, struct byte_writer *state);
// Continues the session in the rest of `state`, which may be empty. Returns like
// guest_client_begin().
struct guest_channel *guest_client_resume(struct guest_client *client, struct byte_reader *state,
                                          struct error *err);

// ---- the machine, wherever it runs now ----

// Returns the result of the control method "stats" as a new object, or NULL after `timeout_ms`.
json_t *guest_client_stats(struct guest_client *client, int timeout_ms);
// Makes the machine stop with this connection, even if this process is killed. Machines of a
// cluster ignore this call and the next one. Borrows `shutdown_lock` (command_record.h, or -1), and
// unlocks it while the command can't move.
void guest_client_own_machine(struct guest_client *client, int shutdown_lock);
// Kills the machine. With `has_succeeded`, its restart policy sees no failure. Returns whether the
// machine has reported its exit in time.
bool guest_client_kill_machine(struct guest_client *client, bool has_succeeded, int timeout_ms);
