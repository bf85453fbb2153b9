#include "cluster/records/host_directory.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/data_dir.h"
#include "base/files/directory_names.h"
#include "base/files/replace_file.h"
#include "base/net/net_reach.h"
#include "cluster/store/wal/wal_names.h"

int host_file_write(const char *directory, const char *name, const char *text, struct error *err)
{
    int r = replace_file_in(directory, name, text, 0600);
    return r ? error_set_errno(err, -r, "cannot write '%s/%s'", directory, name) : 0;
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
        return error_set_errno(err, ENAMETOOLONG, "cannot remove '%s/%s'", directory, name);
    if (unlink(path) < 0 && errno != ENOENT)
        return error_set_errno(err, errno, "cannot remove '%s'", path);
    return 0;
}

int host_name_read(const char *directory, char name[NAME_LIMIT + 1], struct error *err)
{
    char path[PATH_MAX];
    int n = snprintf(path, sizeof(path), "%s/" HOST_NAME_FILE, directory);
    FILE *file = n < 0 || (size_t)n >= sizeof(path) ? NULL : fopen(path, "re");
    name[0] = 0;
    if (!file)
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "cannot read '%s'", path);
    if (!fgets(name, NAME_LIMIT + 1, file))
        name[0] = 0;
    fclose(file);
    return name_is_valid(name) ? 0
                               : error_set(err, EINVAL, "'%s' doesn't contain a host name", path);
}

// Also accepts the name under which replace_file() writes such a file.
static bool host_file_is_one_of(const char *name, const char *const *names)
{
    for (; *names; names++) {
        size_t length = strlen(*names);
        if (strncmp(name, *names, length) == 0 &&
            (!name[length] || strcmp(name + length, ".new") == 0))
            return true;
    }
    return false;
}

// HOST_LEFT_FILE isn't listed: it stays until the end, so that an interrupted attempt continues.
static bool host_file_is_state(const char *name)
{
    static const char *const names[] = {
        HOST_NAME_FILE, HOST_LEAVING_FILE, "client-host", "computer", "etcd.json", "etcd-revision",
        "forgotten",    "host-id",         "joining",     "starts",   "witness",   NULL};
    return host_file_is_one_of(name, names) || wal_file_kind_of(name) != WAL_FILE_FOREIGN;
}

static bool host_file_is_credential(const char *name)
{
    static const char *const names[] = {"ca.key",       "ca.pem",      "host.key",
                                        "host.pem",     "etcd-ca.pem", "etcd-certificate.pem",
                                        "etcd-key.pem", NULL};
    return host_file_is_one_of(name, names);
}

static bool host_file_is_history(const char *name)
{
    struct uuid machine;
    return strcmp(name, HOST_HISTORY_FILE) == 0 || uuid_parse(name, &machine) == 0;
}

// Removes the files in a directory of the data directory that `is_own` accepts (NULL: all), and the
// directory if it is empty then.
static int host_directory_remove_files(const char *directory, const char *folder,
                                       bool (*is_own)(const char *name), struct error *err)
{
    char path[PATH_MAX];
    if (snprintf(path, sizeof(path), "%s/%s", directory, folder) >= (int)sizeof(path))
        return error_set_errno(err, ENAMETOOLONG, "cannot read '%s/%s'", directory, folder);
    auto_free char **names = directory_names(AT_FDCWD, path);
    if (!names)
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "cannot read '%s'", path);
    for (char **name = names; *name; name++) {
        int r = !is_own || is_own(*name) ? host_file_remove(path, *name, err) : 0;
        if (r)
            return r;
    }
    rmdir(path);
    return 0;
}

int host_left_clear(const char *directory, struct error *err)
{
    if (!host_file_exists(directory, HOST_LEFT_FILE))
        return 0;
    char path[PATH_MAX];
    if (data_dir_path(NET_CLOSED_PORTS_FILE, path, NULL) == 0)
        unlink(path);
    int r = host_directory_remove_files(directory, ".", host_file_is_state, err);
    if (!r)
        r = host_directory_remove_files(directory, "tls", host_file_is_credential, err);
    if (!r)
        r = host_directory_remove_files(directory, HOST_HISTORY_DIRECTORY, host_file_is_history,
                                        err);
    return r ? r : host_file_remove(directory, HOST_LEFT_FILE, err);
}
