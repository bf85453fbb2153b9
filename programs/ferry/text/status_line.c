#include "programs/ferry/text/status_line.h"

#include <stdarg.h>

#include "programs/ferry/text/style.h"

#define ERASE_LINE "\r\033[K"

bool status_line_show(struct status_line *line, const char *format, ...)
{
    const unsigned columns = style_columns(stderr);
    if (!columns)
        return false;
    char text[600];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof(text), format, arguments);
    va_end(arguments);
    // A line that wraps couldn't be erased, so the last column stays empty.
    int length = 0;
    for (unsigned characters = 0; text[length]; length++) {
        const bool begins_character = (text[length] & 0xc0) != 0x80; // UTF-8
        if (begins_character && ++characters == columns)
            break;
    }
    fprintf(stderr, ERASE_LINE "%.*s", length, text);
    line->is_shown = true;
    return true;
}

void status_line_erase(struct status_line *line)
{
    if (line->is_shown)
        fputs(ERASE_LINE, stderr);
    line->is_shown = false;
}

void status_line_keep(struct status_line *line)
{
    if (line->is_shown)
        fputc('\n', stderr);
    line->is_shown = false;
}
