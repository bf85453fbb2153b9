// The login of a VNC viewer that comes over TCP: a password (RFC 6143, 7.2.2), which may be inside
// TLS (VeNCrypt's "X509Vnc"). Afterwards its bytes are passed to a server that asks for none.
#pragma once

#include "base/error.h"

enum { VNC_PASSWORD_LENGTH = 8 }; // the protocol has no longer ones

struct vnc_login {
    const char *certificate, *key; // files; NULL: no TLS
    char password[VNC_PASSWORD_LENGTH + 1];
};

// Reads the password from the first line of a file, or makes one if that is NULL. Checks that the
// certificate and the libraries can be used, and keeps no key in memory. Returns 0, or -errno with
// a message.
int vnc_login_prepare(struct vnc_login *login, const char *password_file, struct error *err);
// Serves one viewer until it leaves, for a process that ends then. `server` is a Unix socket.
// Returns 0, or -errno with a message if the viewer wasn't admitted.
int vnc_login_serve(const struct vnc_login *login, int viewer, const char *server,
                    struct error *err);
