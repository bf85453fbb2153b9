// Replaces helper_rbd.c in a build without Ceph's headers.
#include "base/optional_features.h"
#include "vmm/helpers/helper.h"

static int helper_rbd_refuse(struct error *err)
{
    return optional_feature_refuse("ceph", "RBD disks", "librbd-dev", err);
}

int helper_rbd_start(const char *path, bool read_only, bool lock, int *socket, struct error *err)
{
    helper_rbd_refuse(err);
    return error_prefix(err, "disk '%s'", path);
}

int helper_rbd_open_lock_socket(int socket, struct error *err)
{
    return helper_rbd_refuse(err);
}
