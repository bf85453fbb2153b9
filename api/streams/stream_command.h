// Commands of ferry that serve streams (stream.h): `ferry logs` and `ferry why` print what was
// asked for, and `ferry relay` passes requests on to a machine.
//
// Each has a thread that starts it and waits for its end. The loop's thread keeps leases, so it
// must neither copy ferryd's memory for a new process nor wait until the program is read from the
// disk.
//
// All functions and callbacks run on the loop's thread.
#pragma once

#include "api/streams/stream.h"

struct stream_command;

// Who asks for it.
struct stream_caller {
    bool read_only;
    bool audited;                  // ferryd has an entry in the audit for all that it will do
    char name[TLS_NAME_SIZE + 32]; // "client 'alice'"
    char origin[CONNECTION_ADDRESS_TEXT];
};

struct stream_command_callbacks {
    // The command runs, or couldn't be started.
    void (*started)(void *context, bool runs);
    // Follows always, also after a failure. The command is freed afterwards.
    void (*ended)(void *context);
};

// Starts the command for a question (stream.h) about a machine, with `fd` as its standard input and
// output. Closes `fd`. Returns NULL without memory or threads; then there are no callbacks.
struct stream_command *stream_command_start(const struct streams *streams, const char *machine,
                                            const json_t *question,
                                            const struct stream_caller *caller, int fd,
                                            const struct stream_command_callbacks *callbacks,
                                            void *context);
// Asks the command to end. NULL is allowed.
void stream_command_stop(struct stream_command *command);
