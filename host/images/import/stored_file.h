// Keeps the kernel, initrd or UEFI variables of an imported machine as an image, so that they are
// shared and removed like its disks. A header preserves the file's exact length, and keeps the
// store from taking a compressed initrd for a compressed disk (docs/internals/images.md).
#pragma once

// Writes the header and the file `from` to the empty file `to`. Returns 0 or -errno.
int stored_file_pack(int from, int to);
// Writes the original of the image at `image` to the new file `path`, durably. Returns 0 or -errno.
int stored_file_unpack(const char *image, const char *path);
