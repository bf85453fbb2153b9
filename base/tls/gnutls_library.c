#define GNUTLS_LIBRARY_ITSELF
#include "base/tls/gnutls_library.h"

#include <dlfcn.h>
#include <pthread.h>
#include <stdbool.h>

struct gnutls_library gnutls_library;

static pthread_once_t once = PTHREAD_ONCE_INIT;
static bool loaded; // written under `once`

static void tls_gnutls_library_load(void)
{
    // Never unloaded, because TLS sessions may be open until the process ends.
    void *library = dlopen("libgnutls.so.30", RTLD_NOW | RTLD_LOCAL);
    if (!library)
        return;
#define FIND(name)                                                                                 \
    gnutls_library.name = (__typeof__(name) *)dlsym(library, #name);                               \
    if (!gnutls_library.name)                                                                      \
        return;
    GNUTLS_LIBRARY_FUNCTIONS(FIND)
#undef FIND
    loaded = true;
}

int gnutls_library_load(struct error *err)
{
    pthread_once(&once, tls_gnutls_library_load);
    return loaded ? 0
                  : error_set(err, ENOSYS,
                              "TLS needs GnuTLS (libgnutls.so.30), which this host doesn't have or "
                              "which is too old; install libgnutls30");
}
