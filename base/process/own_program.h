// Finds ferry's own programs, without PATH.
#pragma once

#include <limits.h>

#include "base/error.h"

// Looks beside the running program, then in ../libexec/ferry/, and then in ../../bin/, which leads
// back from there. `purpose` is for the message, such as "runs machines". Returns 0 or -ENOENT.
int own_program_find(const char *name, const char *purpose, char path[PATH_MAX], struct error *err);
