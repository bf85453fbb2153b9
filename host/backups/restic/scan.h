// Reads the long JSON lists of a repository without building objects. An index or a tree has an
// entry for each blob, for which Jansson would need ten times the time and the memory.
//
// The text is hostile. A failure is sticky, as with all byte readers, and ends each loop:
//
//   for (scan_expect(in, '{'); scan_next(in, '}');)
//       if (scan_key(in, "size"))
//           size = scan_number(in, UINT32_MAX);
//       else
//           scan_skip_member(in);
#pragma once

#include "host/backups/restic/codec.h"

void scan_expect(struct byte_reader *in, char bracket);
// Whether another element follows. If not, consumes the closing bracket.
bool scan_next(struct byte_reader *in, char bracket);
// Each consumes the next token only if it matches: this key with its colon, this string, or null.
bool scan_key(struct byte_reader *in, const char *key);
bool scan_word(struct byte_reader *in, const char *word);
bool scan_null(struct byte_reader *in);
// Returns a pointer into the text. Escapes aren't decoded.
const char *scan_string(struct byte_reader *in, size_t *length);
uint64_t scan_number(struct byte_reader *in, uint64_t limit);
struct restic_id scan_id(struct byte_reader *in);
// Skips a key and its value.
void scan_skip_member(struct byte_reader *in);
