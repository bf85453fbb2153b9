// Connects this terminal, or standard input and output, to a machine's console.
#pragma once

#include "base/error.h"
#include "vmm/runtime_dir.h"

// Copies bytes in both directions until the console ends or the user leaves. Closes `fd`. Returns
// 0, or -errno with a message.
int console_on(int fd, struct error *err);
// Connects to the console of a running machine. Returns a descriptor for console_on(), or -errno
// with a message.
int console_connect(const struct runtime_dir *dir, const char *name, struct error *err);
