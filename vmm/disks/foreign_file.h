// Opens a file that a user names, and whose bytes are taken for a whole disk: for an import, or as
// a volume of libvirt. Such a file may be in use, or may be only a part of a disk.
//
// The files that a qcow2 header names are claims. vmm/qcow2/qcow2_chain.h only opens those that a
// configuration allows, and an import refuses them.
#pragma once

#include <stdbool.h>

#include "base/error.h"

// Refuses what is no regular file (-EINVAL), an overlay (-ENOTSUP), and a file to which ferry or
// QEMU writes (-EAGAIN). With `writes`, readers count too. Returns a descriptor whose lock keeps
// these programs away, or -errno with a message.
int foreign_file_open(const char *path, bool writes, struct error *err);
