// What the subject of a certificate says about its owner. This is separate from the code that makes
// certificates, which brings GnuTLS into a program: `ferry` loads GnuTLS only on demand.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/tls/tls.h"
#include "cluster/store/client/protocol.h" // subject_is_client_host(), which the store needs, too

// Parses the id of a host or client as certificates and the command line write it. Returns false if
// it is invalid.
bool certificate_id_parse(const char *text, uint64_t *id);
// Reads the id in a certificate. Returns false if there is none.
bool subject_id(const struct tls_subject *subject, uint64_t *id);
// Whether the owner may only read.
bool subject_is_read_only(const struct tls_subject *subject);
// Returns the tenant to which the certificate is limited, or "" if it may see all machines.
const char *subject_tenant(const struct tls_subject *subject);
// Whether two certificates share their limits: they are identical, or belong to the same tenant.
bool subject_is_same_party(const struct tls_subject *one, const struct tls_subject *other);
