// The console hub connects the machine's serial port with the terminal, the log and the clients.
//
//   guest --console_hub_write()--> ring --main loop--> foreground (lossless)
//                                                  --> console.log (bounded, newest kept)
//                                                  --> clients of console.sock (lossy when slow)
//   foreground, clients --main loop--> console_guest.input()
//
// Only the foreground causes back-pressure: if it accepts nothing, the ring fills up, and
// console_hub_write() accepts less than it was given. A slow client never slows the guest down. It
// loses bytes, and a line in its stream says how many.
//
// Threads: console_hub_write() and console_hub_input_ready() may be called from any thread and
// never block. All other functions and all callbacks run on the main thread.
#pragma once

#include <stddef.h>
#include <stdint.h>
#include <uv.h>

#include "base/bytes.h"
#include "base/error.h"

enum {
    CONSOLE_RING_SIZE = 64 * 1024,
    CONSOLE_LOG_LIMIT =
        4 * 1024 * 1024, // when the log reaches this size, its older half is dropped
    CONSOLE_CLIENTS_LIMIT = 16,
    CONSOLE_SCROLLBACK_LIMIT = 128 * 1024,
    CONSOLE_EARLIER_LIMIT = 64 * 1024,
};

struct console_hub;

// The guest's side. Called on the main thread.
struct console_guest {
    // Input for the guest. Returns how many bytes were accepted, from the front. After a partial
    // accept, console_hub_input_ready() says when to try again.
    size_t (*input)(void *opaque, const uint8_t *bytes, size_t length);
    // The ring has capacity again after console_hub_write() accepted less than all.
    void (*output_ready)(void *opaque);
};

// The terminal or pipe of a foreground run, where every byte must arrive.
struct console_foreground {
    // Returns how many bytes were accepted. After a partial accept, call console_hub_pump()
    // when there is capacity again.
    size_t (*output)(void *opaque, const uint8_t *bytes, size_t length);
    // Input that the guest did not accept can be offered again.
    void (*input_ready)(void *opaque);
};

// Creates the hub. `log_fd` is console.log, open for reading and writing. `listen_fd` is the bound
// console.sock. Either can be -1 for none. On success the hub owns both.
int console_hub_create(struct console_hub **hub, uv_loop_t *loop, int log_fd, int listen_fd,
                       struct error *err);
// Notes that all further output belongs to a new boot. The guest must be halted.
void console_hub_mark_boot(struct console_hub *hub);
// Returns the offset in console.log at which the current boot's output starts.
uint64_t console_hub_boot_offset(const struct console_hub *hub);
// A machine brings its last output along when it migrates or is restored: up to
// CONSOLE_EARLIER_LIMIT bytes, which are in a file of their own, console.earlier. The hub owns
// `fd`, which is open for reading and writing.
void console_hub_set_earlier(struct console_hub *hub, int fd);
// Writes this output, while the guest writes none.
void console_hub_save(struct console_hub *hub, struct byte_writer *writer);
void console_hub_load(struct console_hub *hub, struct byte_reader *reader);
// Closes everything. The loop must run once more before the hub's handles are closed. The guest
// must no longer write. NULL is allowed.
void console_hub_destroy(struct console_hub *hub);

// Serves a client that connected in another way: like one of console.sock, but it first gets up to
// `scrollback` bytes of the last output, from the beginning of a line. The hub owns `fd`, a stream
// socket. A client that is refused is told so there.
void console_hub_connect(struct console_hub *hub, int fd, size_t scrollback);

// Writes output of the guest. Returns how many bytes were accepted, from the front: 0 to `length`.
size_t console_hub_write(struct console_hub *hub, const uint8_t *bytes, size_t length);
// Call it when the guest accepts input again.
void console_hub_input_ready(struct console_hub *hub);

// Connects the guest. NULL disconnects it; input is then discarded.
void console_hub_set_guest(struct console_hub *hub, const struct console_guest *guest,
                           void *opaque);

// Connects the foreground. NULL disconnects it.
void console_hub_set_foreground(struct console_hub *hub,
                                const struct console_foreground *foreground, void *opaque);
void console_hub_pump(struct console_hub *hub);
// Passes input from the foreground to the guest. Returns how many bytes were accepted.
size_t console_hub_input(struct console_hub *hub, const uint8_t *bytes, size_t length);

// Forwards the rest of the ring after the guest has stopped. Then calls `done` once: when the
// foreground has accepted the last byte and the clients have received their data. Waits at most a
// second for slow clients.
void console_hub_drain(struct console_hub *hub, void (*done)(void *opaque), void *opaque);
