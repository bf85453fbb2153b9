// Sizes, durations and percentages, as users write them on a command line.
#pragma once

#include <stddef.h>
#include <stdint.h>

// Parses "512M", "1.5G" or "65536": a number with K, M, G or T (powers of 1024) and an optional
// "iB" or "B". A fraction requires a unit, and is rounded down to a whole number of the next
// smaller one. Returns 0, -EINVAL if the text isn't a size, or -ERANGE if it exceeds 2^64 - 1.
int units_parse_size(const char *text, uint64_t *bytes);
// The same for a machine's memory. A small number without a unit is in MiB, as QEMU and Proxmox
// have it. From 1048576 on, it is in bytes.
int units_parse_memory(const char *text, uint64_t *bytes);
// Parses "10ms", "3s", "250us", "5m", "2h", "90d" or "100ns" to nanoseconds. The unit is required.
// The result is at most INT64_MAX, because durations are added to times, and stored as JSON
// integers.
int units_parse_duration(const char *text, uint64_t *ns);
// Parses a share of one CPU, "150%" or "0.5", to thousandths (150% = 1500).
int units_parse_share(const char *text, uint32_t *thousandths);
// Parses an unsigned decimal integer of at most `max`, with no text after it.
int units_parse_number(const char *text, uint64_t max, uint64_t *value);
// Formats a size: "512 MiB", "1.5 GiB", "17 B". Returns `out`.
char *units_format_size(uint64_t bytes, char *out, size_t size);
// Formats a duration in the largest unit that is exact: "90s", "2m". Returns `out`.
char *units_format_duration(uint64_t ns, char *out, size_t size);
