// How a trial start (machine_trial.h) opens what only one process can have: disks and UEFI
// variables. trial_nics.h does the same for NICs and sockets. A start opens such a file
// and takes its lock. A trial calls the same functions, but keeps no lock, and gives the machine
// only descriptors through which it can change nothing.
//
// Functions return 0 or -errno with a message. They adapt `config`, the trial's own configuration.
#pragma once

#include "host/machines/machine_trial.h"
#include "vmm/machine.h"

// Tries whether the disks can be written and locked. Then gives staged disks their staged paths,
// and removes the disks that only exist at the start. Call it before anything reads the disks.
int trial_prepare_disks(struct machine_trial *trial, struct machine_config *config,
                        struct error *err);
// Opens the disks for reading, with their helpers. Removes those whose server can't be tried. The
// caller closes `files`, even after a failure.
int trial_open_disks(struct machine_trial *trial, struct machine_config *config,
                     struct machine_files *files, struct error *err);
// Returns a descriptor with a private copy of config->firmware_vars, or -errno with a message.
int trial_open_variables(const struct machine_trial *trial, const struct machine_config *config,
                         struct error *err);
// Keeps the trial from allocating the guest's memory, which the predecessor may still have. Returns
// 1 if the host refuses even to map that memory until the predecessor has exited.
int trial_prepare_memory(struct machine_trial *trial, struct machine_config *config,
                         struct error *err);
