// Gets the boot files of an image: the kernel, the initrd and the command line that its boot loader
// starts. Machines from the image can then start without firmware and boot loader.
//
// The image's own operating system reads these files, in a helper machine that has no network and
// no user data. So nothing on the host reads the file systems of an image. cloud-init runs a script
// from a seed, which writes the files to a disk (vmm/boot/boot_files.h has its format).
#pragma once

#include <limits.h>
#include <sys/types.h>

#include "base/error.h"
#include "host/images/image_store.h"

// Writes the path of an image's boot files to `out`, which has PATH_MAX bytes. The file is missing
// if the boot files haven't been extracted yet, and empty if the extraction failed.
int image_boot_files_path(const struct image *image, char *out, struct error *err);

struct image_work;
// What the helper machine needs. Its disks are, in this order: `disk` with the image as its base,
// `seed`, read-only, and `output`.
struct image_boot_reader {
    struct image_store store;
    struct image_work *work;
    int box;
    char directory[PATH_MAX - 16]; // for files of the helper machine
    char disk[PATH_MAX], seed[PATH_MAX], output[PATH_MAX];
};
// Prepares the extraction. Waits while another process reads the files of the same image. Returns
// 0, -EEXIST if the image already has its boot files, or another -errno. Errors have a message.
int image_boot_reader_open(struct image_boot_reader *reader, const struct image *image,
                           struct error *err);
// Stores the first `size` bytes of the output as the image's boot files, even if `size` is 0.
int image_boot_reader_keep(const struct image_boot_reader *reader, const struct image *image,
                           off_t size, struct error *err);
// Removes the temporary files of the extraction.
void image_boot_reader_close(struct image_boot_reader *reader);
