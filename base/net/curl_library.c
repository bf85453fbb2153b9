#include "base/net/curl_library.h"

#include <dlfcn.h>

struct curl_library curl_library;

int curl_library_load(struct error *err)
{
    // Debian builds libcurl with GnuTLS, which ferry uses too, and with OpenSSL.
    void *library = dlopen("libcurl-gnutls.so.4", RTLD_NOW | RTLD_LOCAL);
    if (!library)
        library = dlopen("libcurl.so.4", RTLD_NOW | RTLD_LOCAL);
    if (!library)
        return error_set(
            err, ENOSYS,
            "libcurl is required, but not installed: install libcurl3-gnutls (or libcurl4)");
#define FIND(name)                                                                                 \
    curl_library.name = (__typeof__(name) *)dlsym(library, #name);                                 \
    if (!curl_library.name)                                                                        \
        return error_set(err, ENOSYS, "this host's libcurl has no function " #name);
    CURL_LIBRARY_FUNCTIONS(FIND)
#undef FIND
    return 0;
}
