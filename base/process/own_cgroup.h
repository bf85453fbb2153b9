// Finds the control group of this process.
#pragma once

#include <limits.h>
#include <stdbool.h>
#include <stddef.h>

// Stores the group's directory in the hierarchy of `version`, which is 1 or 2. Only version 1 has a
// hierarchy for each `controller`. The first *mount_length characters are the hierarchy's mount
// point. Returns false if the host has no such hierarchy.
bool own_cgroup_find(int version, const char *controller, char path[PATH_MAX],
                     size_t *mount_length);
