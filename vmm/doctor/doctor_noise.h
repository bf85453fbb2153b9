// Finds what makes measurements on this host vary from run to run.
#pragma once

#include "vmm/doctor/doctor.h"

// Calls report() with a note for each source of noise, and returns their number. It only reads
// files of /proc and /sys below `root`, which is "" for this host.
unsigned doctor_noise_examine(const char *root,
                              void (*report)(const struct doctor_finding *finding, void *opaque),
                              void *opaque);
