// Tables that fit the terminal. A column is as wide as its longest cell. Where that is too much for
// the terminal, columns that may shrink do so, from the last one on. Without a terminal, nothing is
// truncated.
#pragma once

#include <stdbool.h>
#include <stdint.h>

struct table_column {
    const char *title;
    bool right;     // numbers are aligned at the right
    bool wide;      // shown only with --wide
    bool optional;  // not shown if all its cells are empty
    bool is_state;  // colored by style_of_state()
    unsigned least; // the column may shrink to this width, 4 or more; 0: never
};

enum { TABLE_COLUMNS_LIMIT = 14 };

struct table;

// `columns` ends with a column without a title, and must stay valid. Returns NULL if memory is
// exhausted; the other functions accept that.
struct table *table_create(const struct table_column *columns, bool wide);
// Adds the next cell. New rows start automatically. Copies the text, and replaces control
// characters.
void table_add(struct table *table, const char *format, ...) __attribute__((format(printf, 2, 3)));
void table_add_size(struct table *table, uint64_t bytes);
// Adds a time since 1970 in this host's zone. `format` is that of strftime().
void table_add_local_time(struct table *table, const char *format, uint64_t seconds);
// Prints the table to standard output, and frees it.
void table_print(struct table *table);
// Frees a table that isn't to be printed.
void table_free(struct table *table);
