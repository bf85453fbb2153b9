// The pvpanic device, through which a kernel reports its panic to the host.
#pragma once

enum { PANIC_PORT = 0x505, PANICKED = 1, CRASH_KERNEL = 2 };
