#include "base/process/own_program.h"

#include <errno.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/process/run_program.h"

static bool own_program_has_trusted_owner(const char *path)
{
    struct stat own, found;
    return stat(PROGRAM_SELF, &own) == 0 && lstat(path, &found) == 0 &&
           (found.st_uid == own.st_uid || found.st_uid == 0 || found.st_uid == geteuid());
}

// If this program lies in a directory such as /tmp, any user could put a file or a directory beside
// it. So each part of `path` after this program's own directory, which has `length` bytes, is
// checked.
static bool own_program_is_installed(char *path, int length)
{
    for (char *slash = path + length; (slash = strchr(slash + 1, '/'));) {
        *slash = 0;
        bool trusted = own_program_has_trusted_owner(path);
        *slash = '/';
        if (!trusted)
            return false;
    }
    return own_program_has_trusted_owner(path);
}

int own_program_find(const char *name, const char *purpose, char path[PATH_MAX], struct error *err)
{
    static const char *const directories[] = {"", "../libexec/ferry/", "../../bin/"};
    char own[PATH_MAX];
    ssize_t n = readlink(PROGRAM_SELF, own, sizeof(own));
    const char *slash = n > 0 ? memrchr(own, '/', (size_t)n) : NULL;
    if (!slash)
        return error_set(err, ENOENT, "cannot find %s. Check that /proc is mounted", name);
    int length = (int)(slash + 1 - own);
    for (size_t i = 0; i < sizeof(directories) / sizeof(directories[0]); i++)
        if (snprintf(path, PATH_MAX, "%.*s%s%s", length, own, directories[i], name) < PATH_MAX &&
            own_program_is_installed(path, length))
            return 0;
    return error_set(err, ENOENT,
                     "cannot find %s, the program that %s. Looked in '%.*s' and '%.*s%s'. To "
                     "install it, run `make install` in ferry's source tree",
                     name, purpose, length, own, length, own, directories[1]);
}
