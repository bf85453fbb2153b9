#include "cli/text/table.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/text/printable.h"
#include "cli/text/style.h"

struct table {
    const struct table_column *columns;
    unsigned count; // of all columns
    bool wide, colours;
    char **cells; // row by row
    size_t used, capacity;
    unsigned widths[TABLE_COLUMNS_LIMIT]; // 0: not shown
};

struct table *table_create(const struct table_column *columns, bool wide)
{
    struct table *table = calloc(1, sizeof(*table));
    if (!table)
        return NULL;
    table->columns = columns;
    table->wide = wide;
    table->colours = style_is_on(stdout);
    while (table->count < TABLE_COLUMNS_LIMIT && columns[table->count].title)
        table->count++;
    return table;
}

void table_add(struct table *table, const char *format, ...)
{
    va_list args;
    char *text = NULL;
    if (!table)
        return;
    if (array_reserve(table->cells, table->used, table->capacity))
        return;
    va_start(args, format);
    if (strcmp(format, "%s") == 0) { // most cells, and much quicker
        const char *plain = va_arg(args, const char *);
        text = strdup(plain ? plain : "");
    } else if (vasprintf(&text, format, args) < 0) {
        text = NULL;
    }
    va_end(args);
    if (text)
        printable_make(text, strlen(text), false);
    table->cells[table->used++] = text;
}

// The number of characters of a UTF-8 text.
static unsigned width_of(const char *text)
{
    unsigned width = 0;
    for (; *text; text++)
        width += ((unsigned char)*text & 0xc0) != 0x80;
    return width;
}

static const char *cell(const struct table *table, size_t index)
{
    return index < table->used && table->cells[index] ? table->cells[index] : "";
}

// Makes columns narrower until the table fits into `limit` characters, or no column can shrink.
static void shrink(struct table *table, unsigned limit)
{
    unsigned total = 0;
    for (unsigned i = 0; i < table->count; i++)
        total += table->widths[i] ? table->widths[i] + 2 : 0;
    total = total ? total - 2 : 0;
    for (unsigned i = table->count; i-- > 0 && total > limit;) {
        unsigned least = table->columns[i].least, width = table->widths[i];
        if (!least || width <= least)
            continue;
        unsigned less = total - limit < width - least ? total - limit : width - least;
        table->widths[i] -= less;
        total -= less;
    }
}

static void table_measure(struct table *table)
{
    for (unsigned i = 0; i < table->count; i++) {
        unsigned width = width_of(table->columns[i].title);
        bool is_empty = true;
        for (size_t at = i; at < table->used; at += table->count) {
            unsigned length = width_of(cell(table, at));
            width = length > width ? length : width;
            is_empty = is_empty && !length;
        }
        const struct table_column *column = &table->columns[i];
        bool hidden = (column->wide && !table->wide) || (column->optional && is_empty);
        table->widths[i] = hidden ? 0 : width;
    }
    unsigned limit = style_columns(stdout);
    if (limit && !table->wide)
        shrink(table, limit);
}

// The number of bytes of the first `characters` characters.
static int table_bytes_of(const char *text, unsigned characters)
{
    int bytes = 0;
    for (; text[bytes]; bytes++)
        if (((unsigned char)text[bytes] & 0xc0) != 0x80 && !characters--)
            break;
    return bytes;
}

// For the many short texts of a large table, this is much quicker than fputs().
static void table_put(const char *text)
{
    for (; *text; text++)
        putchar_unlocked(*text);
}

// Prints a text in `width` characters. A longer one ends with "...".
static void print_cell(const char *text, unsigned width, bool right, bool is_last)
{
    unsigned length = width_of(text);
    int space = length < width ? (int)(width - length) : 0;
    if (length > width) {
        printf("%.*s...", table_bytes_of(text, width - 3), text);
        return;
    }
    for (; right && space; space--)
        putchar_unlocked(' ');
    table_put(text);
    for (; !is_last && space; space--)
        putchar_unlocked(' ');
}

// `first` is the index of the row's first cell. The head has none.
static void table_print_row(const struct table *table, bool head, size_t first)
{
    unsigned last = table->count;
    while (last > 0 && !table->widths[last - 1])
        last--;
    for (unsigned i = 0; i < last; i++) {
        const struct table_column *column = &table->columns[i];
        const char *text = head ? column->title : cell(table, first + i);
        enum style style =
            table->colours && !head && column->is_state ? style_of_state(text) : STYLE_PLAIN;
        if (!table->widths[i])
            continue;
        table_put(style_begin(style, stdout));
        print_cell(text, table->widths[i], column->right, i == last - 1);
        table_put(style_end(style, stdout));
        table_put(i < last - 1 ? "  " : "\n");
    }
}

void table_print(struct table *table)
{
    if (!table)
        return;
    table_measure(table);
    flockfile(stdout);
    table_print_row(table, true, 0);
    for (size_t at = 0; at < table->used; at += table->count)
        table_print_row(table, false, at);
    funlockfile(stdout);
    table_free(table);
}

void table_free(struct table *table)
{
    if (!table)
        return;
    for (size_t i = 0; i < table->used; i++)
        free(table->cells[i]);
    free(table->cells);
    free(table);
}
