#include "base/files/data_dir.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

int data_dir_path(const char *entry, char *out, struct error *err)
{
    const char *environment = getenv("FERRY_DATA_DIR"), *xdg = getenv("XDG_DATA_HOME");
    const char *home = getenv("HOME");
    int n;
    if (environment && *environment)
        n = snprintf(out, PATH_MAX, "%s/%s", environment, entry);
    else if (geteuid() == 0)
        n = snprintf(out, PATH_MAX, "/var/lib/ferry/%s", entry);
    else if (xdg && *xdg == '/')
        n = snprintf(out, PATH_MAX, "%s/ferry/%s", xdg, entry);
    else if (home && *home == '/')
        n = snprintf(out, PATH_MAX, "%s/.local/share/ferry/%s", home, entry);
    else
        return error_set(err, ENOENT, "no data directory: set HOME or FERRY_DATA_DIR");
    return n < PATH_MAX ? 0 : error_set(err, ENAMETOOLONG, "the data directory's path is too long");
}

int data_dir_check_owner(const char *path, struct error *err)
{
    struct stat st;
    if (stat(path, &st) != 0)
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "data directory '%s'", path);
    if (st.st_uid != geteuid())
        return error_set(err, EPERM,
                         "data directory '%s' belongs to user %u, who could replace what is in it: "
                         "choose another with FERRY_DATA_DIR",
                         path, (unsigned)st.st_uid);
    if (st.st_mode & 022)
        return error_set(err, EPERM,
                         "other users can write to the data directory '%s': check what is in it, "
                         "and forbid it (chmod go-w '%s')",
                         path, path);
    return 0;
}

int data_dir_create(const char *path)
{
    char above[PATH_MAX];
    if (snprintf(above, sizeof(above), "%s", path) >= PATH_MAX)
        return -ENAMETOOLONG;
    for (char *slash = strchr(above + 1, '/'); slash; slash = strchr(slash + 1, '/')) {
        *slash = 0;
        if (mkdir(above, 0755) != 0 && errno != EEXIST)
            return -errno;
        *slash = '/';
    }
    return mkdir(path, 0700) != 0 && errno != EEXIST ? -errno : 0;
}
