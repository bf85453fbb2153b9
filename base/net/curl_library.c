#include "base/net/curl_library.h"

#include <linux/landlock.h>
#include <stdlib.h>

#include "base/sandbox/helper_process.h"

struct curl_library curl_library;

int curl_library_load(struct error *err)
{
    return library_load(LIBRARY_CURL, CURL_LIBRARY_FUNCTIONS(LIBRARY_NAME), &curl_library, err);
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
