// Loads the shared libraries that only some features need. A process that doesn't use a feature
// starts without its library, and a host needn't have the library at all.
//
// A user lists the functions that it calls, and calls them through a struct:
//
//     #define PNG_FUNCTIONS(X) X(png_image_write_to_stdio) X(png_image_free)
//     static struct { PNG_FUNCTIONS(LIBRARY_MEMBER) } png;
//     int r = library_load(LIBRARY_PNG, PNG_FUNCTIONS(LIBRARY_NAME), &png, err);
//
// A new library needs a constant here, a row in library.c, and its place in packaging/debian/rules.
#pragma once

#include "base/error.h"

enum library {
    LIBRARY_ARCHIVE,
    LIBRARY_CAPSTONE,
    LIBRARY_CURL,
    LIBRARY_EXPAT,
    LIBRARY_GCRYPT,
    LIBRARY_GNUTLS,
    LIBRARY_NBD,
    LIBRARY_PNG,
    LIBRARY_RBD, // with librados, on which it depends
    LIBRARY_SANLOCK,
    LIBRARY_SLIRP,
    LIBRARY_VNC,
    LIBRARY_ZSTD,
    LIBRARY_COUNT,
};

#define LIBRARY_MEMBER(name) __typeof__(name) *name; // NOLINT(bugprone-macro-parentheses)
#define LIBRARY_NAME(name)   #name "\0"

// Loads `library`, and fills `functions`: a struct that starts with one pointer for each of
// `names`. The struct must be zeroed before the first call. The library stays loaded. With "" and
// NULL, the call only loads the library.
//
// Returns 0, or -ENOSYS with a message that names the package to install. Any thread may call it.
// The first call for a library opens files, so it must come before the sandbox closes.
int library_load(enum library library, const char *names, void *functions, struct error *err);
