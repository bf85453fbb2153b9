// Limits the memory of processes that read hostile input, so that no input takes the host's memory.
//
// The limit is RLIMIT_DATA: private memory that can be written, with the stacks of all threads.
// RLIMIT_AS wouldn't do, because Go's programs reserve far more addresses than they use.
#pragma once

#include <stdint.h>

// In bytes, for programs and libraries whose needs don't grow with honest input.
#define MEMORY_LIMIT_USUAL (UINT64_C(2) << 30)

// In bytes, for the others: half of the host's memory, but at least 4 GiB.
uint64_t memory_limit_largest(void);
// For a process that is about to execute another program. Keeps a lower limit. It is safe after a
// fork.
void memory_limit_before_exec(uint64_t bytes);
// The same for a process of ferry. Does nothing with the address sanitizer, which takes terabytes.
void memory_limit_own(uint64_t bytes);
