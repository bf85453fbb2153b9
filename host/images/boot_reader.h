// Gets the boot files of an image: the kernel, the initrd and the command line that its boot loader
// starts. Machines from the image can then start without firmware and boot loader.
//
// The image's own system reads them, in a helper machine that has no network and no user's data. So
// nothing on the host reads the file systems of an image. cloud-init runs a script from a seed,
// which writes the files to a disk (vmm/boot/boot_files.h has its format).
#pragma once

#include <limits.h>
#include <sys/types.h>

#include "base/error.h"
#include "host/images/image_store.h"

// Writes the path of an image's boot files to `out`, which has PATH_MAX bytes. They are missing if
// nobody has read them yet, and empty if that was impossible.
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
// Prepares the reading. Waits while another process reads the files of the same image. Returns 0,
// -EEXIST if the image has its files, or another -errno; with a message.
int image_boot_reader_open(struct image_boot_reader *reader, const struct image *image,
                           struct error *err);
// Gives the image the first `size` bytes of the output, also if they are none.
int image_boot_reader_keep(const struct image_boot_reader *reader, const struct image *image,
                           off_t size, struct error *err);
// Removes what is left of the reading.
void image_boot_reader_close(struct image_boot_reader *reader);
