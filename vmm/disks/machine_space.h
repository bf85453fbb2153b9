// Pauses a machine while its host has no space for what the guest writes. Otherwise the guest would
// get I/O errors, and its file systems would break. The writes wait in virtio-blk, whatever the
// kind of disk, and are tried again until the machine can continue.
#pragma once

#include "base/error.h"

struct machine;

// A disk has begun to wait for space. Any thread.
void machine_space_is_missing(void *machine);

// The rest belongs to the main thread.
//
// Pauses a running machine if a disk still waits for space.
void machine_space_serve(struct machine *machine);
// Returns -ENOSPC with a message if a disk of a halted machine waits for space.
int machine_space_check(const struct machine *machine, struct error *err);
// Tries the writes of a paused machine again. Returns -ENOSPC with a message if they still wait:
// then the machine continues automatically when there is space.
int machine_space_settle(struct machine *machine, struct error *err);
// Why the machine waits; NULL if it doesn't.
const char *machine_space_reason(const struct machine *machine);
// The machine no longer continues automatically.
void machine_space_forget(struct machine *machine);
