// A guest has two consoles, the serial port and virtio's, and its user has one. The output of both
// goes to the console hub. Input goes to the port that has written last, but stays with a port at
// which the user is typing for as long as that port answers.
#pragma once

#include <stdatomic.h>

#include "base/bytes.h"
#include "base/error.h"
#include "vmm/panic_watch.h"

struct machine;

// These values are part of the saved state.
enum console_port { CONSOLE_SERIAL, CONSOLE_VIRTIO, CONSOLE_PORTS };

// Starts as all zero. The threads of both ports write it, and the main thread reads it.
struct console_route {
    atomic_int last_writer; // enum console_port
    bool is_typing;         // main thread
    enum console_port typing_port;
    // When the user has finished a line to which the port hasn't written anything since; 0: never.
    _Atomic uint64_t unanswered_ns[CONSOLE_PORTS];
    struct panic_watch panics[CONSOLE_PORTS];
};

// Creates machine->serial. Returns 0 or -errno with a message.
int machine_console_create_serial(struct machine *machine, struct error *err);
// Lets the hub pass input on, once both ports exist.
void machine_console_connect(struct machine *machine);
// Forgets where the user was typing, because the guest starts anew.
void machine_console_reset(struct machine *machine);
// The part "console-route" of the state. Loading ignores what this machine can't have.
void machine_console_save(struct machine *machine, struct byte_writer *writer);
void machine_console_load(struct machine *machine, struct byte_reader *reader);
