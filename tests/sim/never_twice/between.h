// Two clusters, and a machine that migrates from one to the other and back
// (docs/internals/between-clusters.md).
#pragma once

#include <stdbool.h>
#include <stdint.h>

// Plays the seeds from `from` on, or lets each mutant of between.edits play them. Prints TAP, and
// returns the exit status.
int between_play(uint64_t from, uint64_t seeds, bool mutants);
