// The target of `ferry migrate NAME HOST`. ssh starts `ferry receive --stdio` on HOST, and carries
// one line of JSON in each direction:
//
//   {"ca": PEM, "certificate": PEM, "key": PEM, "login": {...}}   to the target, which listens with
//   them. `login` is what login_export() returns, and may be missing. So may "removed_snapshots"
//   (snapshot_transfer_list_removed()), and "description", which is from this host's own record
//   {"to": "tls://ADDRESS:PORT", "direct": BOOL}    from the target; `direct`: others may reach the
//   address
//
// Both certificates are new and only good for this migration. Then the machine connects to the
// target by TLS, through ssh if it doesn't reach the port. The target ends if ssh ends before that.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <sys/types.h>

#include "base/error.h"
#include "base/tls/tls_signer.h"

struct ssh_target {
    const char *host;          // as ssh knows it
    char directory[32];        // has the sockets of ssh
    bool offline;              // the machine doesn't run there
    pid_t ssh;                 // 0: ended
    int input, output, errors; // of ssh
    char address[96];          // of the target, numeric
    char socket[64];   // a Unix socket that leads there through ssh; "": the address can be reached
    int fds[3];        // this side's certificate, its key, and the CA
    char paths[3][32]; // of these descriptors
};

// Whether `to` is a host for ssh, and not an address of `ferry receive`.
bool ssh_target_is_meant(const char *to);
// Logs in to `host`, and starts a target there. Takes ownership of `details`, which has the
// optional members. `offline`: the machine ends there before its guest runs. Returns 0 or -errno
// with a message. Call ssh_target_close() in either case.
int ssh_target_open(struct ssh_target *target, const char *host, json_t *details, bool offline,
                    struct error *err);
struct tls_files ssh_target_files(const struct ssh_target *target);
// After an offline migration: waits until the machine has ended there, so that it can start.
void ssh_target_await_end(struct ssh_target *target);
// Ends the connection to the host. A machine that has arrived there runs on.
void ssh_target_close(struct ssh_target *target);
