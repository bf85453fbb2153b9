// MAC addresses of new machines. machine_config.h has the functions that choose them.
#pragma once

// Call this before a machine leaves this host with its MAC addresses. Later machines of that name
// get other addresses. Returns 0 or -errno.
int machine_macs_retire(const char *name);
