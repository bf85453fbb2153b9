#include "devices/block/rbd_library.h"

#include <dlfcn.h>
#include <errno.h>
#include <stdbool.h>

struct rbd_library rbd_library;

static bool block_rbd_library_load(void)
{
    void *rados = dlopen("librados.so.2", RTLD_NOW | RTLD_LOCAL);
    void *rbd = dlopen("librbd.so.1", RTLD_NOW | RTLD_LOCAL);
    if (!rados || !rbd)
        return false;
#define FIND(library, name)                                                                        \
    rbd_library.name = (__typeof__(name) *)dlsym(library, #name);                                  \
    if (!rbd_library.name)                                                                         \
        return false;
#define FIND_RADOS(name) FIND(rados, name)
#define FIND_RBD(name)   FIND(rbd, name)
    RBD_LIBRARY_RADOS_FUNCTIONS(FIND_RADOS)
    RBD_LIBRARY_RBD_FUNCTIONS(FIND_RBD)
#undef FIND_RBD
#undef FIND_RADOS
#undef FIND
    return true;
}

int rbd_library_load(struct error *err)
{
    return block_rbd_library_load()
               ? 0
               : error_set(err, ENOSYS,
                           "Ceph disks need librbd, which isn't installed or is older than Ceph 16 "
                           "(Debian: apt-get install librbd1)");
}
