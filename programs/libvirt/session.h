// One client's connection, which has a process of its own.
#pragma once

#include "programs/libvirt/rpc/stream.h"

enum { LIBVIRT_JOBS_LIMIT = 16 };

// A slow call. Its process writes the whole reply to a file in memory.
struct libvirt_job {
    pid_t pid;          // 0: the entry is free
    int process, reply; // a pidfd, and that file
    struct libvirt_header header;
};

struct libvirt_session {
    int client;
    const char *runtime_dir;
    struct runtime_dir dir;
    bool is_open, is_read_only;
    const char *uri;
    struct libvirt_streams streams;
    struct libvirt_job jobs[LIBVIRT_JOBS_LIMIT];
    int watcher;       // the socket from which the events come; -1: none
    json_t *callbacks; // the client's registrations for events
    uint32_t last_callback;
    struct libvirt_migration *migrations; // those that have begun on this connection
};

// Serves a blocking socket until the client leaves. The process must exit afterwards.
void libvirt_session_run(int client, const char *runtime_dir, bool is_read_only);
