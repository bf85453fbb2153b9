// Colors of the command line's output: for states and problems, and only on a terminal.
#pragma once

#include <stdbool.h>
#include <stdio.h>

enum style { STYLE_PLAIN, STYLE_GOOD, STYLE_WARNING, STYLE_BAD, STYLE_FAINT };

// Whether `stream` gets colors: it is a terminal that supports them, and NO_COLOR isn't set
// (no-color.org).
bool style_is_on(FILE *stream);
// Return the escape sequences that switch the style on, and off again: "" without colors.
const char *style_begin(enum style style, FILE *stream);
const char *style_end(enum style style, FILE *stream);
// Returns the style for a state of a machine or host, such as "running" or "lost".
enum style style_of_state(const char *state);
// Returns the width of the terminal in characters, or 0 if `stream` isn't a terminal.
unsigned style_columns(FILE *stream);
