// Reads the boot files of an image in the background, once for each image
// (host/images/boot_reader.h).
#pragma once

#include <stdint.h>

#include "host/images/image_store.h"

// Starts the extraction, unless the image already has its boot files. `start_ns` is how long a
// machine from the image has needed until users could log in: a helper machine that needs much
// longer is killed.
void boot_reader_start(const struct image *image, uint64_t start_ns);
