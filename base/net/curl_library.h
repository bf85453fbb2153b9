// Loads libcurl when it is needed, for the reasons given in base/tls/gnutls_library.h: it needs two
// dozen other libraries.
//
// Call functions through the table: curl_library.curl_easy_init(). A new function needs a line
// below.
#pragma once

#define CURL_DISABLE_TYPECHECK // its macros would replace the members of the table
#include <curl/curl.h>

#include "base/library.h"

#define CURL_LIBRARY_FUNCTIONS(X)                                                                  \
    X(curl_easy_cleanup)                                                                           \
    X(curl_easy_getinfo)                                                                           \
    X(curl_easy_init)                                                                              \
    X(curl_easy_perform)                                                                           \
    X(curl_easy_setopt)                                                                            \
    X(curl_easy_strerror)                                                                          \
    X(curl_multi_add_handle)                                                                       \
    X(curl_multi_assign)                                                                           \
    X(curl_multi_cleanup)                                                                          \
    X(curl_multi_info_read)                                                                        \
    X(curl_multi_init)                                                                             \
    X(curl_multi_remove_handle)                                                                    \
    X(curl_multi_setopt)                                                                           \
    X(curl_multi_socket_action)                                                                    \
    X(curl_slist_append)                                                                           \
    X(curl_slist_free_all)

struct curl_library {
    CURL_LIBRARY_FUNCTIONS(LIBRARY_MEMBER)
};

// Set by curl_library_load(), and only read afterwards.
extern struct curl_library curl_library;

// Returns 0, or -ENOSYS with a message if this host has no libcurl.
int curl_library_load(struct error *err);
// For a helper's prepare(): loads the library, and enters a sandbox that keeps the network, and the
// files that TLS and the resolver need. The helper should inherit CURL_LIBRARY_VARIABLES.
int curl_library_enter_sandbox(struct error *err);
#define CURL_LIBRARY_VARIABLES                                                                     \
    "SSL_CERT_FILE http_proxy https_proxy HTTPS_PROXY all_proxy ALL_PROXY no_proxy NO_PROXY"
