#include "base/net/curl_library.h"

#include <dlfcn.h>
#include <linux/landlock.h>
#include <stdlib.h>

#include "base/sandbox/helper_process.h"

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

int curl_library_enter_sandbox(struct error *err)
{
    const uint64_t file = LANDLOCK_ACCESS_FS_READ_FILE, read = file | LANDLOCK_ACCESS_FS_READ_DIR;
    const struct sandbox_readable readable[] = {
        {"/etc", read},
        {"/usr", read},
        {"/lib", read},
        {"/lib64", read},
        {"/etc/resolv.conf", file}, // may be a link to any path
        {"/run/systemd/resolve", read},
        {"/run/resolvconf", read},
        {"/run/NetworkManager", read},
        {"/proc/sys/crypto", read},
        {"/dev/urandom", file},
        {getenv("SSL_CERT_FILE"), file},
        {0}};
    const struct sandbox_access allowed = {.readable = readable, .keeps_network = true};
    int r = curl_library_load(err);
    return r ? r : helper_enter_sandbox(&allowed, err);
}
