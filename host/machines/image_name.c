#include "host/machines/image_name.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/confined_path.h"
#include "base/files/replace_file.h"

#define IMAGE_NAME_FILE "description.image"

int image_name_record(const char *runtime_dir, const char *machine, const char *image,
                      struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, machine, NULL, path, err);
    if (r || !*image)
        return r;
    auto_close int dir = path_open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
    r = dir < 0 ? dir : replace_file(dir, IMAGE_NAME_FILE, image, 0600);
    return r ? error_set_errno(err, -r, "cannot write '%s/" IMAGE_NAME_FILE "'", path) : 0;
}

const char *image_name_find(const char *runtime_dir, const struct machine_config *config,
                            char out[IMAGE_NAME_SIZE])
{
    char path[PATH_MAX];
    if (saved_machine_path(runtime_dir, config->name, IMAGE_NAME_FILE, path, NULL) == 0 &&
        bounded_read_file(out, IMAGE_NAME_SIZE, "%s", path) > 0)
        return out;
    *out = 0;
    // A listing must not wait for the store's lock, so only read the names.
    const char *base = config->disk_count ? config->disks[0].base : NULL;
    const size_t tail = strlen("/images/") + IMAGE_DIGEST_SIZE - 1 + strlen("/disk");
    char digest[IMAGE_DIGEST_SIZE];
    struct image_store store;
    if (!base || strlen(base) < tail ||
        sscanf(base + strlen(base) - tail, "/images/%64[0-9a-f]", digest) != 1 ||
        image_store_open(&store, NULL, NULL) != 0)
        return out;
    auto_free char **names = image_store_list_names(&store, digest);
    image_store_close(&store);
    if (names && *names)
        snprintf(out, IMAGE_NAME_SIZE, "%s", *names);
    else
        snprintf(out, IMAGE_NAME_SIZE, "%.12s", digest);
    return out;
}
