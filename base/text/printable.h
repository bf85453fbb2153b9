// Text from guests, peers and files, which may contain commands for a terminal.
#pragma once

#include <stdbool.h>
#include <stddef.h>

// Replaces control characters by '?', including those of UTF-8 (U+0080 to U+009F). Keeps tabs and
// line ends if `lines` is set. The text need not be valid UTF-8.
void printable_make(char *text, size_t length, bool lines);
