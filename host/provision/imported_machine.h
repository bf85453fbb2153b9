// Applies the settings that the import of an image has recorded (machine->imported) to a new
// machine (docs/internals/images.md). The user's options take precedence.
//
// The functions return 0, or -errno with a message.
#pragma once

#include "host/provision/new_machine.h"

// Applies the size, the settings and the NICs. `config` has at least one network.
int imported_machine_describe(struct new_machine *machine, struct machine_config *config,
                              struct error *err);
// Creates the kernel, the initrd and the UEFI variables in the machine's directory.
int imported_machine_create_files(const struct new_machine *machine, struct machine_config *config,
                                  struct error *err);
// Gives the disks their original order and properties. On entry, `config` has, in this order: the
// image's disk, the user's disks, the further imported disks, and the seed if `has_seed` is set.
int imported_machine_arrange_disks(const struct new_machine *machine, struct machine_config *config,
                                   bool has_seed, struct error *err);
