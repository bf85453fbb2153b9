// Why is a machine slow? Turns two measurements of a host's machines into sentences.
//
// This is pure code without clocks, files or sockets, so that the command line and a web page can
// share it. A measurement is a JSON object:
//
//   time_ns   when it was made (CLOCK_MONOTONIC)
//   host      optional. cpus: their number; busy_ns, steal_ns: sums over all CPUs since the boot
//   machines  for each machine's name, the result of `stats` (docs/reference/control.md). Added to
//             it are fresh balloon statistics, the process's "major_faults", and a "title" if
//             users know the machine by another name. "networks" has what is wrong with its named
//             networks (host/networks/network_check.h), and "deleted_disks" is as in
//             host/machines/running_disks.h
//
// Measurements come from hosts and contain names that users have chosen. Missing or wrong values
// count as 0.
#pragma once

#include <jansson.h>

// Returns a new array of findings about the machine `name`, the most important one first. It is
// never empty. NULL if memory is exhausted. Each finding has
//
//   kind     what it is about, such as "cpu-wait"; for programs
//   weight   how much it slows the machine down: from 0 (not at all) to 1
//   text     a sentence
//   action   what to do, or ""
json_t *why_analyse(const char *name, const json_t *before, const json_t *after);
