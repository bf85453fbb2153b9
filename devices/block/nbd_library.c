#include "devices/block/nbd_library.h"

struct nbd_library nbd_library;

int nbd_library_load(struct error *err)
{
    return library_load(LIBRARY_NBD, NBD_LIBRARY_FUNCTIONS(LIBRARY_NAME), &nbd_library, err);
}
