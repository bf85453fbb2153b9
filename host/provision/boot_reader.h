// Reads the boot files of an image in the background, once for each image
// (host/images/boot_reader.h).
#pragma once

#include <stdint.h>

#include "host/images/image_store.h"

// Starts the extraction, unless the image already has its boot files. `start_ns` is the time that a
// machine from this image took to boot until login. The helper machine is killed if it takes much
// longer.
void boot_reader_start(const struct image *image, uint64_t start_ns);
