#define GNUTLS_LIBRARY_ITSELF
#include "base/tls/gnutls_library.h"

struct gnutls_library gnutls_library;

int gnutls_library_load(struct error *err)
{
    return library_load(LIBRARY_GNUTLS, GNUTLS_LIBRARY_FUNCTIONS(LIBRARY_NAME), &gnutls_library,
                        err);
}
