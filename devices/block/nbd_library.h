// Loads libnbd with the first NBD disk, for the reasons given in base/tls/gnutls_library.h: it
// needs a dozen other libraries, and few machines have such a disk.
//
// Call functions through the table: nbd_library.nbd_create(). A new function needs a line below.
#pragma once

#include <libnbd.h>

#include "base/library.h"

#define NBD_LIBRARY_FUNCTIONS(X)                                                                   \
    X(nbd_add_meta_context)                                                                        \
    X(nbd_aio_block_status)                                                                        \
    X(nbd_aio_connect_socket)                                                                      \
    X(nbd_aio_flush)                                                                               \
    X(nbd_aio_get_direction)                                                                       \
    X(nbd_aio_get_fd)                                                                              \
    X(nbd_aio_is_closed)                                                                           \
    X(nbd_aio_is_dead)                                                                             \
    X(nbd_aio_is_processing)                                                                       \
    X(nbd_aio_is_ready)                                                                            \
    X(nbd_aio_pread)                                                                               \
    X(nbd_aio_pwrite)                                                                              \
    X(nbd_aio_trim)                                                                                \
    X(nbd_aio_zero)                                                                                \
    X(nbd_can_flush)                                                                               \
    X(nbd_can_trim)                                                                                \
    X(nbd_can_zero)                                                                                \
    X(nbd_close)                                                                                   \
    X(nbd_create)                                                                                  \
    X(nbd_get_error)                                                                               \
    X(nbd_get_size)                                                                                \
    X(nbd_is_read_only)                                                                            \
    X(nbd_poll)                                                                                    \
    X(nbd_set_export_name)

struct nbd_library {
    NBD_LIBRARY_FUNCTIONS(LIBRARY_MEMBER)
};

// Set once, by the first call of nbd_library_load(), and only read afterwards.
extern struct nbd_library nbd_library;

// 0, or -ENOSYS if this host has no libnbd. Do not call it from a sandboxed thread, which may not
// open files.
int nbd_library_load(struct error *err);
