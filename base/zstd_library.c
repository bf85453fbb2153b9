#include "base/zstd_library.h"

#include <dlfcn.h>
#include <pthread.h>

struct zstd_library zstd_library;

static pthread_once_t once = PTHREAD_ONCE_INIT;
static bool loaded; // written under `once`

static void zstd_library_open(void)
{
    void *library = dlopen("libzstd.so.1", RTLD_NOW | RTLD_LOCAL);
    if (!library)
        return;
#define FIND(name)                                                                                 \
    zstd_library.name = (__typeof__(name) *)dlsym(library, #name);                                 \
    if (!zstd_library.name)                                                                        \
        return;
    ZSTD_LIBRARY_FUNCTIONS(FIND)
#undef FIND
    loaded = true;
}

bool zstd_library_load(void)
{
    pthread_once(&once, zstd_library_open);
    return loaded;
}
