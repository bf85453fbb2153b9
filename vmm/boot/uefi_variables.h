// Inspects a UEFI variable store, and adds boot entries to a new one.
#pragma once

#include "vmm/boot/uefi_loader.h"

// `fd` is a copy of the package's file, which has no variables yet. The firmware tries the loaders
// in this order, and then what it finds itself. Returns 0 or -errno: -EINVAL if the file has
// another format.
int uefi_variables_add_loaders(int fd, const struct uefi_loader *loaders, unsigned count);
// Returns 1 if a Secure Boot platform key is enrolled, 0 if not, or -EINVAL for an unreadable
// store.
int uefi_variables_have_platform_key(const char *path);
