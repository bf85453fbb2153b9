// The login of a VNC viewer that comes over TCP: a password (RFC 6143, 7.2.2), which may be inside
// TLS (VeNCrypt's "X509Vnc"). Afterwards the viewer's bytes are passed to a server that needs no
// password.
#pragma once

#include "base/error.h"
#include "base/sandbox/helper_process.h"

enum { VNC_PASSWORD_LENGTH = 8 }; // the protocol's maximum

struct vnc_login {
    const char *certificate, *key; // files; NULL: no TLS
    char password[VNC_PASSWORD_LENGTH + 1];
};

// Reads the password from the first line of a file, or generates one if the path is NULL. Checks
// that the certificate and the libraries can be used, and keeps no key in memory. Returns 0, or
// -errno with a message.
int vnc_login_prepare(struct vnc_login *login, const char *password_file, struct error *err);
// Starts a helper that serves one viewer until it leaves, and fails if the viewer isn't admitted.
// After the login, the helper sends a connection to the socket `admitted`, on which it expects a
// VNC server. Returns as helper_child_start() does.
int vnc_login_start(const struct vnc_login *login, int viewer, int admitted,
                    struct helper_child *child, struct error *err);
