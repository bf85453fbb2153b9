// Verifies OpenPGP signatures with gpgv.
#pragma once

#include <stddef.h>

#include "base/error.h"
#include "host/images/catalogue.h"
#include "host/images/store_internal.h"

// Verifies that one of the image's keys has signed *text. `signature` is a detached signature; if
// it is NULL, *text contains its signature, and is replaced by the part that was signed. Uses the
// directory "box" in `work`. Returns 0, -ENOKEY if the key is not installed, -EBADMSG if the
// signature is wrong, or another -errno. Errors have a message.
int signature_verify(const struct image_work *work, const struct published_image *image,
                     char **text, size_t *length, const char *signature, size_t signature_length,
                     struct error *err);
// The same for a detached signature of the downloaded image `fd`. Before the download, `fd` is -1:
// then this only checks that the signature claims one of the image's keys.
int signature_verify_image(const struct image_work *work, const struct published_image *image,
                           int fd, const char *signature, size_t signature_length,
                           struct error *err);
