#include "host/images/boot_reader.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/file_symbol.h"
#include "host/images/seed.h"
#include "host/images/store_internal.h"
#include "host/images/work_files.h"

// The output disk is larger than any boot files. It is sparse, so the unused part takes no space.
#define OUTPUT_SIZE (INT64_C(1) << 30)

FILE_SYMBOL("ferry_boot_files_script", "host/images/boot_files.sh");
extern const char ferry_boot_files_script[];

int image_boot_files_path(const struct image *image, char *out, struct error *err)
{
    const char *end = strrchr(image->path, '/');
    int length = end ? (int)(end - image->path) : 0;
    return snprintf(out, PATH_MAX, "%.*s/boot-files", length, image->path) < PATH_MAX
               ? 0
               : error_set(err, ENAMETOOLONG, "the image directory path is too long");
}

static int create_output(int box, struct error *err)
{
    auto_close int fd = openat(box, "output", O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    int r = fd < 0 || ftruncate(fd, OUTPUT_SIZE) != 0 ? -errno : 0;
    return r ? error_set_errno(err, -r, "cannot create a disk in the image directory") : 0;
}

static int boot_reader_prepare(struct image_boot_reader *reader, const struct image *image,
                               struct error *err)
{
    char path[PATH_MAX];
    int r = image_boot_files_path(image, path, err);
    if (r)
        return r;
    if (access(path, F_OK) == 0)
        return error_set(err, EEXIST, "the image's boot files already exist");
    int n = snprintf(reader->directory, sizeof(reader->directory), "%s/work/%s/box",
                     reader->store.path, reader->work->key);
    if (n < 0 || (size_t)n >= sizeof(reader->directory))
        return error_set(err, ENAMETOOLONG, "the image directory path is too long");
    snprintf(reader->disk, PATH_MAX, "%s/disk", reader->directory);
    snprintf(reader->seed, PATH_MAX, "%s/seed.iso", reader->directory);
    snprintf(reader->output, PATH_MAX, "%s/output", reader->directory);
    r = create_output(reader->box, err);
    return r ? r : seed_write_early_script(ferry_boot_files_script, reader->seed, err);
}

int image_boot_reader_open(struct image_boot_reader *reader, const struct image *image,
                           struct error *err)
{
    char key[IMAGE_WORK_KEY_SIZE];
    *reader = (struct image_boot_reader){.box = -1};
    int r = image_store_open(&reader->store, NULL, err);
    if (r)
        return r;
    reader->work = calloc(1, sizeof(*reader->work));
    snprintf(key, sizeof(key), "boot-%.12s", image->digest);
    r = reader->work ? image_work_open(&reader->store, key, reader->work, NULL, NULL, err)
                     : error_set(err, ENOMEM, "out of memory");
    if (r) {
        free(reader->work);
        image_store_close(&reader->store);
        return r;
    }
    reader->box = work_box_open(reader->work, err);
    r = reader->box < 0 ? reader->box : boot_reader_prepare(reader, image, err);
    if (r)
        image_boot_reader_close(reader);
    return r;
}

int image_boot_reader_keep(const struct image_boot_reader *reader, const struct image *image,
                           off_t size, struct error *err)
{
    char path[PATH_MAX];
    int r = image_boot_files_path(image, path, err);
    if (r)
        return r;
    auto_close int fd = openat(reader->box, "output", O_WRONLY | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0 || ftruncate(fd, size) != 0 || fchmod(fd, 0400) != 0 || fsync(fd) != 0 ||
        rename(reader->output, path) != 0)
        r = error_set_errno(err, errno, "cannot save boot files to '%s'", path);
    return r;
}

void image_boot_reader_close(struct image_boot_reader *reader)
{
    if (reader->box >= 0)
        work_box_close(reader->work, reader->box);
    image_work_close(&reader->store, reader->work, true);
    free(reader->work);
    image_store_close(&reader->store);
}
