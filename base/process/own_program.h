// Finds those of ferry's programs that aren't in PATH.
#pragma once

#include <limits.h>

#include "base/error.h"

// Looks beside the running program, and then in ../libexec/ferry/. `purpose` is for the message,
// such as "runs machines". Returns 0 or -ENOENT.
int own_program_find(const char *name, const char *purpose, char path[PATH_MAX], struct error *err);
