// libzstd, which is loaded when it is first needed. Processes that never compress don't pay for it.
#pragma once

#include <stdbool.h>
#include <zstd.h>

#include "base/library.h"

#define ZSTD_LIBRARY_FUNCTIONS(X)                                                                  \
    X(ZSTD_compressCCtx)                                                                           \
    X(ZSTD_createCCtx)                                                                             \
    X(ZSTD_createDCtx)                                                                             \
    X(ZSTD_decompressDCtx)                                                                         \
    X(ZSTD_freeCCtx)                                                                               \
    X(ZSTD_freeDCtx)                                                                               \
    X(ZSTD_getFrameContentSize)                                                                    \
    X(ZSTD_isError)

struct zstd_library {
    ZSTD_LIBRARY_FUNCTIONS(LIBRARY_MEMBER)
};

// Written once, by the first call of zstd_library_load(). Read-only afterwards.
extern struct zstd_library zstd_library;

// Returns false if this host doesn't have the library. Any thread that may open files.
bool zstd_library_load(void);
