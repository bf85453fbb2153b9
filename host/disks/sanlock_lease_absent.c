// Replaces sanlock_lease.c in a build without sanlock's headers. Disks that sanlock protects are
// still recognized, so they are refused instead of being used without a lease.
#include "base/optional_features.h"
#include "host/disks/sanlock_lease.h"

static int sanlock_lease_refuse(struct error *err)
{
    return optional_feature_refuse("sanlock", "shared disks", "libsanlock-dev", err);
}

int sanlock_join(const char *directory, const char *host, struct error *err)
{
    return sanlock_lease_refuse(err);
}

int sanlock_lease_register(struct error *err)
{
    return sanlock_lease_refuse(err);
}

int sanlock_lease_format(const char *file, const char *name, struct error *err)
{
    return sanlock_lease_refuse(err);
}

int sanlock_lease_take(int socket, const char *file, struct error *err)
{
    return sanlock_lease_refuse(err);
}

int sanlock_lease_drop(int socket, const char *file)
{
    return sanlock_lease_refuse(&(struct error){0});
}
