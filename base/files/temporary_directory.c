#include "base/files/temporary_directory.h"

#include <ftw.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"

enum { OPEN_DIRECTORIES = 8 };

int temporary_directory_create(struct temporary_directory *directory, struct error *err)
{
    const char *parent = getenv("TMPDIR");
    if (!parent || *parent != '/')
        parent = "/tmp";
    auto_free char *resolved = realpath(parent, NULL); // machines get files there
    snprintf(directory->path, sizeof(directory->path), "%s/ferry.XXXXXX", resolved ?: parent);
    if (mkdtemp(directory->path))
        return 0;
    *directory->path = 0;
    return error_set(err, EIO, "cannot create a directory in '%s': %s", parent, strerror(errno));
}

static int temporary_directory_remove_entry(const char *path, const struct stat *st, int type,
                                            struct FTW *position)
{
    remove(path);
    return 0;
}

void temporary_directory_remove(struct temporary_directory *directory)
{
    if (*directory->path)
        nftw(directory->path, temporary_directory_remove_entry, OPEN_DIRECTORIES,
             FTW_DEPTH | FTW_PHYS | FTW_MOUNT);
    *directory->path = 0;
}
