// Finds what a user meant who has mistyped a word.
#pragma once

// Returns how many letters of `a` were left out, added, replaced or exchanged with their neighbor
// to get `b` (optimal string alignment). A large number if a word has more than 64 letters.
unsigned word_distance(const char *a, const char *b);
