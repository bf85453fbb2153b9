// The target of `ferry migrate NAME HOST`. ssh starts `ferry receive --stdio` on HOST, and carries
// one line of JSON in each direction (docs/internals/migration.md).
//
// Then the machine connects to the target by TLS, with certificates that are only good for this
// migration. Those connections that don't reach the target's port go through a tunnel in the
// login's standard input and output. The target exits if ssh exits before the machine has
// connected.
#pragma once

#include <jansson.h>
#include <signal.h>
#include <stdbool.h>
#include <sys/types.h>

#include "base/error.h"
#include "host/outgoing/migration_start.h"

// Arguments of ssh that override what users configure for interactive logins.
#define SSH_COMMAND_OPTIONS                                                                        \
    "-T", "-x", "-a", "-oRemoteCommand=none", "-oClearAllForwardings=yes",                         \
        "-oPermitLocalCommand=no", "-oControlMaster=no", "-oSessionType=default",                  \
        "-oStdinNull=no", "-oForkAfterAuthentication=no", "-oLogLevel=ERROR"

struct ssh_login {
    const char *host;    // as ssh knows it
    const char *program; // how the shell there starts ferry; NULL: "ferry"
    const char *name;    // a valid name that the machine gets there; NULL: it keeps its name
    bool offline;        // the machine stops there before its guest runs
    uint64_t timeout_ns; // shortens the wait for the answer; 0: the default
    const volatile sig_atomic_t *cancelled;
};

// Initialize with {0}.
struct ssh_target {
    struct ssh_login login;
    pid_t ssh;          // 0: ended
    int stream, errors; // ssh's standard input and output, and its standard error
    int tunnel;         // keeps the tunnel open while it has no connections
    json_t *answer;
    char address[96]; // of the target, numeric
    char socket[64];  // "@NAME": the abstract Unix socket of the tunnel
    bool is_direct;   // this host has reached the address
    struct migration_keys keys;
};

// Whether `to` is a host for ssh, and not an address of `ferry receive`.
bool ssh_target_is_meant(const char *to);
// Logs in, starts a target there, and waits for its answer. `details` has the members of the
// request other than the certificates. Returns 0 or -errno with a message. Call ssh_target_close()
// in either case.
int ssh_target_open(struct ssh_target *target, const struct ssh_login *login, json_t *details,
                    struct error *err);
// Logs out, and returns ssh's exit status or -1. After an offline migration, this waits until the
// machine's process on the target has exited, so that the machine can start.
int ssh_target_log_out(struct ssh_target *target);
// Ends the login, as soon as the tunnel has no connections. A machine that has arrived keeps
// running.
void ssh_target_close(struct ssh_target *target);
