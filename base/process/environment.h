// The environment of a process that must not learn its user's secrets, such as RESTIC_PASSWORD.
#pragma once

#include <stdbool.h>

// Whether one of the patterns matches the name in `variable`, which is NAME=VALUE. The patterns are
// separated by spaces, may end with '*', and may be NULL.
bool environment_lists(const char *patterns, const char *variable);
// Returns the variables of this process that match, with NULL at the end, or NULL without memory.
// The caller frees only the array.
char **environment_select(const char *patterns);
