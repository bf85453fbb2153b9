// Finds and opens the firmware of a machine that boots from a disk: the unmodified files of
// Debian's packages ovmf (UEFI) and seabios (BIOS).
#pragma once

#include "base/error.h"
#include "vmm/config/machine_config.h"

// Chooses the firmware for a machine that has neither a kernel nor a chosen firmware: that of the
// first disk, in boot order, from which one can boot. A disk that can boot in both ways, and a
// machine without a bootable disk, get UEFI. Does nothing for other machines.
void firmware_choose(struct machine_config *config);

// Returns -ENOENT with a message if this host doesn't have this firmware. FIRMWARE_NONE stands for
// any.
int firmware_check_installed(enum firmware firmware, struct error *err);
// Opens the firmware's code. For UEFI, *vars_fd returns the file with the variables: the
// machine's own, which starts as a copy of the package's and is locked if `lock` is set, or else
// the package's, for reading. Both belong to the caller. Nothing stays open on failure.
int firmware_files_open(const struct machine_config *config, bool lock, int *code_fd, int *vars_fd,
                        struct error *err);
// The part of that for UEFI, after the caller has opened the machine's own variables as *vars_fd,
// which is -1 if there are none. The caller closes both descriptors, even after a failure.
int firmware_uefi_open(const struct machine_config *config, int *code_fd, int *vars_fd,
                       struct error *err);
// A BIOS needs a VGA BIOS for a screen. That migrates in the place of an initrd.
static inline bool firmware_needs_vga(const struct machine_config *config)
{
    return config->screen && config->firmware == FIRMWARE_BIOS;
}
// Opens it. *fd returns -1 for machines that need none.
int firmware_vga_open(const struct machine_config *config, int *fd, struct error *err);
// Opens the machine's own file with variables without a lock, for a machine whose variables come
// with its state. *vars_fd returns -1 if the machine has none.
int firmware_vars_open(const struct machine_config *config, int *vars_fd, struct error *err);
// Locks that file. 0, or -EAGAIN with a message.
int firmware_vars_lock(const struct machine_config *config, int vars_fd, struct error *err);
