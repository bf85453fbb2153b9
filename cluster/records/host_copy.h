// Detects that a data directory is a copy of a host's directory, as on a disk that was cloned or
// restored from a backup. The cluster identifies a host by that directory, so two computers with
// the same data could vote twice, and run the same machines.
//
// Two files in the directory help:
//
//   computer  the computer that uses the directory. Any other computer refuses to start with it,
//             until an operator removes the file. That is how the operator confirms that a disk was
//             moved, or which of two copies is the host. Then "starts" begins anew.
//   starts    the numbers of the last starts of ferryd. Each start has a random number, and the
//             host's renewals carry it. A directory that doesn't have the number of the last
//             renewal is outdated: the host has been started elsewhere since.
//
// The file "computer" can't distinguish computers with the same DMI UUID, such as clones of a
// virtual machine. The cluster detects such copies while both run (member_peers.c, renewal.h).
#pragma once

#include <stdint.h>

#include "base/error.h"

// Starts the recovery advice in a refusal. The advice is only safe to show in full.
#define HOST_COPY_ADVICE ". To add this system as a new host"

// Returns 0 if this computer may use the directory, and records the computer in the file
// "computer". The directory must exist.
int host_copy_check(const char *directory, struct error *err);
// Whether host_copy_check() has noted this computer in the directory. Changes nothing.
bool host_copy_is_own(const char *directory);
// Notes that the directory is a copy, because another computer runs with the same data. From now on
// host_copy_check() fails. `what` says what was found. Writes the message for the operator to
// `err`.
void host_copy_found(const char *directory, const char *what, struct error *err);

// Several starts are kept, because the renewals of the last starts may have failed, or may arrive
// late.
enum { HOST_STARTS = 8 };
struct host_starts {
    uint64_t numbers[HOST_STARTS]; // newest first; 0: none
};

// Reads the file "starts". A missing file has no numbers.
void host_starts_read(struct host_starts *starts, const char *directory);
// Adds a new start number to the file "starts", and returns it. `seen` is the start number in the
// host's last renewal. If the file can't be written, as on a full disk, returns `seen` instead.
uint64_t host_starts_begin(struct host_starts *starts, const char *directory, uint64_t seen);
