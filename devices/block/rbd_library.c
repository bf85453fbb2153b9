#include "devices/block/rbd_library.h"

struct rbd_library rbd_library;

int rbd_library_load(struct error *err)
{
    return library_load(LIBRARY_RBD,
                        RBD_LIBRARY_RADOS_FUNCTIONS(LIBRARY_NAME)
                            RBD_LIBRARY_RBD_FUNCTIONS(LIBRARY_NAME),
                        &rbd_library, err);
}
