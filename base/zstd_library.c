#include "base/zstd_library.h"

struct zstd_library zstd_library;

bool zstd_library_load(void)
{
    return library_load(LIBRARY_ZSTD, ZSTD_LIBRARY_FUNCTIONS(LIBRARY_NAME), &zstd_library, NULL) ==
           0;
}
