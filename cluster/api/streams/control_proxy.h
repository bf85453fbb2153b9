// The control proxy is the far end of `ferry vm stats` and similar commands. It runs on the
// machine's host, in a process that has the caller's connection as standard input and output
// (stream_program.h). It speaks the control protocol there, and forwards to the machine those
// methods that remote callers may use.
//
// Callers on other hosts can't send descriptors, so some methods differ here: "cpu" gets this
// host's run queue, and "device.add" names a device of the machine's record. After the answer to
// "agent.connect" or "console.connect", the connection carries the raw bytes of the guest agent or
// the console. After the answer to "snapshot", its file follows (snapshot_stream.h). "ssh.connect"
// exists only here: after {"connected": true}, and a byte from the caller, the connection leads to
// the guest's SSH server.
#pragma once

#include <stdbool.h>

#include "vmm/runtime_dir.h"

struct control_proxy_caller {
    bool read_only, is_tenant;
    const char *name,
        *peer_address; // for the audit log; NULL if the whole stream is already audited
};

// Serves the caller until it leaves, or the machine stops. Returns 0, or -errno with a message,
// which is also sent to the remote caller.
int control_proxy_serve_machine(const struct runtime_dir *dir, const char *name,
                                const struct control_proxy_caller *caller, struct error *err);
// Serves one request "disk.export" with "id" and perhaps "snapshot". The machine needn't run. The
// disk follows the answer (snapshot_stream.h). Returns as above.
int control_proxy_serve_disk(const struct runtime_dir *dir, const char *name,
                             const struct control_proxy_caller *caller, struct error *err);
