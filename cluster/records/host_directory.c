#include "cluster/records/host_directory.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/files/replace_file.h"

int host_file_write(const char *directory, const char *name, const char *text, struct error *err)
{
    int r = replace_file_in(directory, name, text, 0600);
    return r ? error_set_errno(err, -r, "'%s/%s' can't be written", directory, name) : 0;
}

bool host_file_exists(const char *directory, const char *name)
{
    char path[PATH_MAX];
    int n = snprintf(path, sizeof(path), "%s/%s", directory, name);
    return n > 0 && (size_t)n < sizeof(path) && access(path, F_OK) == 0;
}

int host_file_remove(const char *directory, const char *name, struct error *err)
{
    char path[PATH_MAX];
    int n = snprintf(path, sizeof(path), "%s/%s", directory, name);
    if (n < 0 || (size_t)n >= sizeof(path))
        return error_set_errno(err, ENAMETOOLONG, "'%s/%s' can't be removed", directory, name);
    if (unlink(path) < 0 && errno != ENOENT)
        return error_set_errno(err, errno, "'%s' can't be removed", path);
    return 0;
}

int host_name_read(const char *directory, char name[NAME_LIMIT + 1], struct error *err)
{
    char path[PATH_MAX];
    int n = snprintf(path, sizeof(path), "%s/" HOST_NAME_FILE, directory);
    FILE *file = n < 0 || (size_t)n >= sizeof(path) ? NULL : fopen(path, "re");
    name[0] = 0;
    if (!file)
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "'%s' can't be read", path);
    if (!fgets(name, NAME_LIMIT + 1, file))
        name[0] = 0;
    fclose(file);
    return name_is_valid(name) ? 0 : error_set(err, EINVAL, "'%s' has no host's name", path);
}

#define HOST_HISTORY_COPIES_DIRECTORY "history-copies" // of version 0.2.0

// Other directories stay: they may be the operator's, or the file system's.
static bool host_directory_is_own(const char *name)
{
    return !strcmp(name, "tls") || !strcmp(name, HOST_HISTORY_DIRECTORY) ||
           !strcmp(name, HOST_HISTORY_COPIES_DIRECTORY);
}

// The mark stays, so that an interrupted attempt continues.
static int host_directory_remove_files(int at, const char *path, struct error *err)
{
    auto_close int fd = openat(at, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    auto_free char **names = fd < 0 ? NULL : directory_names(fd, ".");
    int r = names ? 0 : error_set_errno(err, errno, "'%s' can't be read", path);
    for (char **name = names; !r && *name; name++) {
        if (strcmp(*name, HOST_LEFT_FILE) == 0 || unlinkat(fd, *name, 0) == 0)
            continue;
        if (errno != EISDIR) {
            r = error_set_errno(err, errno, "'%s/%s' can't be removed", path, *name);
        } else if (host_directory_is_own(*name)) {
            r = host_directory_remove_files(fd, *name, err);
            unlinkat(fd, *name, AT_REMOVEDIR); // an empty one does no harm
        }
    }
    return r;
}

void host_history_copies_remove(const char *directory)
{
    struct error ignored = {0};
    auto_close int fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd >= 0 && host_directory_remove_files(fd, HOST_HISTORY_COPIES_DIRECTORY, &ignored) == 0)
        unlinkat(fd, HOST_HISTORY_COPIES_DIRECTORY, AT_REMOVEDIR);
}

int host_left_clear(const char *directory, struct error *err)
{
    if (!host_file_exists(directory, HOST_LEFT_FILE))
        return 0;
    int r = host_directory_remove_files(AT_FDCWD, directory, err);
    return r ? r : host_file_remove(directory, HOST_LEFT_FILE, err);
}
