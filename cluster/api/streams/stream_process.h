// Starts and stops the processes that serve streams (stream_program.h).
//
// Each process has a thread that starts it and waits for it to exit. The loop's thread is needed to
// renew leases in time, so it must neither copy ferryd's memory for a new process nor wait until
// the program is read from the disk.
//
// All functions and callbacks run on the loop's thread.
#pragma once

#include "cluster/api/streams/stream.h"

struct stream_process;

// The caller that requested the stream.
struct stream_caller {
    bool read_only, is_tenant;
    bool audited;                  // one audit entry already covers the whole stream
    char name[TLS_NAME_SIZE + 32]; // "client 'alice'"
    char peer_address[CONNECTION_ADDRESS_TEXT];
};

struct stream_process_callbacks {
    // The process runs, or couldn't be started.
    void (*started)(void *context, bool runs);
    // Always called, even after a failed start. The process is freed afterwards.
    void (*exited)(void *context);
};

// Starts the process for a question (stream.h) about a machine, with `fd` as its standard input and
// output. Closes `fd`. Returns NULL if out of memory or threads; then there are no callbacks.
struct stream_process *stream_process_start(const struct streams *streams, const char *machine,
                                            const json_t *question,
                                            const struct stream_caller *caller, int fd,
                                            const struct stream_process_callbacks *callbacks,
                                            void *context);
// Asks the process to exit. NULL is allowed.
void stream_process_stop(struct stream_process *process);
