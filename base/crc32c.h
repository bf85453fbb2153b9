// CRC-32C (Castagnoli, reflected polynomial 0x82f63b78) is the checksum of ferry's file and wire
// formats. Uses the processor's instruction if it has one.
#pragma once

#include <stddef.h>
#include <stdint.h>

// Continues `crc` (0 to start) over more bytes: crc32c(crc32c(0, a), b) is the checksum of a
// followed by b.
uint32_t crc32c(uint32_t crc, const void *bytes, size_t length);
// The same without the instruction, for processors that don't support it and for the unit test.
uint32_t crc32c_portable(uint32_t crc, const void *bytes, size_t length);
