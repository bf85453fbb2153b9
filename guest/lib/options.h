// The command line: words of the form `key=value`, separated by spaces. A value with spaces needs
// double quotes.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

// Parses a copy of the line.
void options_load(const char *command_line);
const char *options_line(void);

// Returns the value of a key, or `otherwise` if it isn't given. If a key is given several times,
// the last value counts.
const char *option_string(const char *key, const char *otherwise);

// Parses a decimal or 0x number with an optional suffix k, M, G or T (powers of 1024).
uint64_t option_number(const char *key, uint64_t otherwise);

bool option_is(const char *key, const char *value);

// Parses a dotted quad. The result is in host order.
uint32_t option_ipv4(const char *key, uint32_t otherwise);
