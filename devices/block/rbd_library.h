// Loads librbd and librados with the first disk of a Ceph cluster, as nbd_library.h does for
// libnbd. They bring threads and sockets of their own, so only the process that serves such a disk
// uses them (vmm/helpers/helper_rbd.c).
//
// Call functions through the table: rbd_library.rbd_open(). A new function needs a line below.
#pragma once

#include <rados/librados.h>
#include <rbd/librbd.h>

#include "base/library.h"

#define RBD_LIBRARY_RADOS_FUNCTIONS(X)                                                             \
    X(rados_blocklist_add)                                                                         \
    X(rados_break_lock)                                                                            \
    X(rados_conf_parse_env)                                                                        \
    X(rados_conf_read_file)                                                                        \
    X(rados_conf_set)                                                                              \
    X(rados_connect)                                                                               \
    X(rados_create)                                                                                \
    X(rados_get_instance_id)                                                                       \
    X(rados_ioctx_create)                                                                          \
    X(rados_ioctx_destroy)                                                                         \
    X(rados_ioctx_set_namespace)                                                                   \
    X(rados_list_lockers)                                                                          \
    X(rados_shutdown)

#define RBD_LIBRARY_RBD_FUNCTIONS(X)                                                               \
    X(rbd_aio_create_completion)                                                                   \
    X(rbd_aio_discard)                                                                             \
    X(rbd_aio_flush)                                                                               \
    X(rbd_aio_get_return_value)                                                                    \
    X(rbd_aio_read)                                                                                \
    X(rbd_aio_release)                                                                             \
    X(rbd_aio_write)                                                                               \
    X(rbd_aio_write_zeroes)                                                                        \
    X(rbd_close)                                                                                   \
    X(rbd_flush)                                                                                   \
    X(rbd_get_features)                                                                            \
    X(rbd_get_id)                                                                                  \
    X(rbd_get_size)                                                                                \
    X(rbd_is_exclusive_lock_owner)                                                                 \
    X(rbd_lock_acquire)                                                                            \
    X(rbd_lock_release)                                                                            \
    X(rbd_metadata_get)                                                                            \
    X(rbd_metadata_set)                                                                            \
    X(rbd_open)                                                                                    \
    X(rbd_open_read_only)                                                                          \
    X(rbd_watchers_list)                                                                           \
    X(rbd_watchers_list_cleanup)

struct rbd_library {
    RBD_LIBRARY_RADOS_FUNCTIONS(LIBRARY_MEMBER)
    RBD_LIBRARY_RBD_FUNCTIONS(LIBRARY_MEMBER)
};

// Set once, by the first call of rbd_library_load(), and only read afterwards.
extern struct rbd_library rbd_library;

// 0, or -ENOSYS if this host has no librbd.
int rbd_library_load(struct error *err);
