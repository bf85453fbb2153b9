// Text in lines of at most 80 characters, for --help and other output that people read.
#pragma once

#include <stdio.h>

// Prints `text` where the output has reached the column `indent`. Further lines start there, too.
void wrapped_text_print(FILE *out, const char *text, int indent);
// Prints `left`, and `text` from the column `indent` on.
void wrapped_text_row(FILE *out, const char *left, int indent, const char *text);
// Prints paragraphs, lists of two columns, and examples, which start with a space. The lines of a
// paragraph may be longer than 80 characters.
void wrapped_text_paragraphs(const char *text);
