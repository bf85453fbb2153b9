// Words for a POSIX shell, in scripts and in commands that users may paste.
#pragma once

#include <stdbool.h>
#include <stdio.h>

// Whether a shell takes the character literally, even without quotes.
bool shell_is_plain_character(char c);
// Whether that holds for all of `text`.
bool shell_is_plain(const char *text);
// Returns `text` if it's plain, and otherwise `placeholder`. Use this for untrusted names in a
// command that a message suggests.
const char *shell_plain_or(const char *text, const char *placeholder);
// Writes `text` as a single word, in single quotes.
void shell_print_quoted(FILE *out, const char *text);
