#include "programs/ferry/text/table.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

#include "base/bytes.h"
#include "base/text/printable.h"
#include "base/units.h"
#include "programs/ferry/text/style.h"

struct table {
    const struct table_column *columns;
    unsigned count; // of all columns
    bool wide, colours;
    struct byte_writer cells; // row by row, each with a terminating zero
    unsigned column;          // of the next cell
    // The widths of the longest cells. After table_measure(), the widths of the columns; 0: not
    // shown.
    unsigned widths[TABLE_COLUMNS_LIMIT];
};

struct table *table_create(const struct table_column *columns, bool wide)
{
    struct table *table = calloc(1, sizeof(*table));
    if (!table)
        return NULL;
    table->columns = columns;
    table->wide = wide;
    byte_writer_init(&table->cells);
    table->colours = style_is_on(stdout);
    while (table->count < TABLE_COLUMNS_LIMIT && columns[table->count].title)
        table->count++;
    return table;
}

// The number of characters of a UTF-8 text.
static unsigned width_of(const char *text)
{
    unsigned width = 0;
    for (; *text; text++)
        width += ((unsigned char)*text & 0xc0) != 0x80;
    return width;
}

static void table_add_text(struct table *table, const char *text)
{
    size_t length = strlen(text);
    char *cell = (char *)byte_writer_reserve(&table->cells, length + 1);
    if (!cell)
        return;
    memcpy(cell, text, length + 1);
    printable_make(cell, length, false);
    unsigned width = width_of(cell);
    if (width > table->widths[table->column])
        table->widths[table->column] = width;
    if (++table->column == table->count)
        table->column = 0;
}

void table_add(struct table *table, const char *format, ...)
{
    va_list args;
    char *formatted;
    if (!table)
        return;
    va_start(args, format);
    if (strcmp(format, "%s") == 0) { // a fast path for most cells
        const char *plain = va_arg(args, const char *);
        table_add_text(table, plain ? plain : "");
    } else if (vasprintf(&formatted, format, args) >= 0) {
        table_add_text(table, formatted);
        free(formatted);
    } else {
        table_add_text(table, "");
    }
    va_end(args);
}

void table_add_size(struct table *table, uint64_t bytes)
{
    char text[32];
    table_add(table, "%s", units_format_size(bytes, text, sizeof(text)));
}

void table_add_local_time(struct table *table, const char *format, uint64_t seconds)
{
    char text[40];
    const time_t when = (time_t)seconds;
    struct tm local;
    bool fits = localtime_r(&when, &local) && strftime(text, sizeof(text), format, &local);
    table_add(table, "%s", fits ? text : "");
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
        const struct table_column *column = &table->columns[i];
        unsigned title = width_of(column->title), width = table->widths[i];
        bool hidden = (column->wide && !table->wide) || (column->optional && !width);
        table->widths[i] = hidden ? 0 : MAX(title, width);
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

// Returns the cell at this offset, and advances the offset. The last row may be missing cells.
static const char *table_take_cell(const struct table *table, size_t *offset)
{
    if (*offset == table->cells.length)
        return "";
    const char *cell = (const char *)table->cells.data + *offset;
    *offset += strlen(cell) + 1;
    return cell;
}

// Prints the row at *offset and advances the offset, or prints the header if `offset` is NULL.
static void table_print_row(const struct table *table, size_t *offset)
{
    unsigned last = table->count;
    while (last > 0 && !table->widths[last - 1])
        last--;
    for (unsigned i = 0; i < table->count; i++) {
        const struct table_column *column = &table->columns[i];
        const char *text = offset ? table_take_cell(table, offset) : column->title;
        enum style style =
            table->colours && offset && column->is_state ? style_of_state(text) : STYLE_PLAIN;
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
    table_print_row(table, NULL);
    for (size_t offset = 0; offset < table->cells.length;)
        table_print_row(table, &offset);
    funlockfile(stdout);
    table_free(table);
}

void table_free(struct table *table)
{
    if (!table)
        return;
    byte_writer_free(&table->cells);
    free(table);
}
