#include "host/provision/boot_source.h"

#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "host/images/image_format.h"
#include "host/machines/host_path.h"

// A block device with unrecognized contents counts as a raw disk. Such a regular file is refused,
// because it may not be a disk at all.
static int recognise_content(int fd, bool is_device, const char *path, enum boot_source *source,
                             struct error *err)
{
    struct boot_disk disk;
    enum image_format format;
    int r = image_format_find_in_file(fd, &disk, &format, err);
    if (r == -ENODATA && is_device) {
        err->code = r = 0;
        format = IMAGE_FORMAT_RAW;
    }
    if (r == -ENODATA)
        return error_set(err, EINVAL,
                         "'%s' isn't a disk image, installer or kernel: no partition table or file "
                         "system found. To attach it as a data disk, use --disk %s",
                         path, path);
    if (r)
        return error_prefix(err, "cannot boot '%s'", path);
    *source = format == IMAGE_FORMAT_RAW      ? BOOT_SOURCE_DISK
              : format == IMAGE_FORMAT_CDROM  ? BOOT_SOURCE_CDROM
              : format == IMAGE_FORMAT_KERNEL ? BOOT_SOURCE_KERNEL
                                              : BOOT_SOURCE_FORMAT;
    return 0;
}

// Names of images consist of these characters: debian, debian:12, ubuntu:24.04.
static bool is_image_name(const char *text)
{
    return *text && strspn(text, "abcdefghijklmnopqrstuvwxyz0123456789.:-_") == strlen(text);
}

int boot_source_recognise(const char *text, const struct machine_config *config,
                          enum boot_source *source, struct error *err)
{
    char resolved[PATH_MAX];
    if (host_path_resolve(text, config, resolved, err) != 0)
        return -err->code;
    auto_close int fd = path_open(resolved, O_RDONLY | O_CLOEXEC | O_NONBLOCK, 0);
    if (fd < 0 && errno == ENOENT && is_image_name(text)) {
        *source = BOOT_SOURCE_IMAGE;
        return 0;
    }
    if (fd < 0 && errno == ENOENT && strstr(text, "://"))
        return error_set(err, EINVAL,
                         "cannot boot from URL '%s'. Download the file with `curl -LO URL`, then "
                         "run: ferry run FILE",
                         text);
    if (fd < 0 && errno == ENOENT)
        return error_set(err, ENOENT,
                         "file '%s' not found. If you meant an image (such as debian:12), look up "
                         "its name with: ferry image search",
                         text);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot open '%s'", text);
    struct stat st;
    int r = 0;
    if (fstat(fd, &st) != 0)
        r = error_set_errno(err, errno, "cannot read '%s'", text);
    else if (S_ISDIR(st.st_mode) && is_image_name(text))
        *source = BOOT_SOURCE_IMAGE; // a folder with this name, such as ferry's own "debian"
    else if (!S_ISREG(st.st_mode) && !S_ISBLK(st.st_mode))
        r = error_set(err, EINVAL, "'%s' is not a regular file or block device", text);
    else
        r = recognise_content(fd, S_ISBLK(st.st_mode), text, source, err);
    return r;
}
