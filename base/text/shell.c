#include "base/text/shell.h"

#include <ctype.h>
#include <string.h>

bool shell_is_plain_character(char c)
{
    return isalnum((unsigned char)c) || (c && strchr("/._-+:,=@%", c));
}

bool shell_is_plain(const char *text)
{
    while (shell_is_plain_character(*text))
        text++;
    return !*text;
}

const char *shell_plain_or(const char *text, const char *placeholder)
{
    return shell_is_plain(text) ? text : placeholder;
}

void shell_print_quoted(FILE *out, const char *text)
{
    fputc('\'', out);
    for (; *text; text++)
        if (*text == '\'')
            fputs("'\\''", out);
        else
            fputc(*text, out);
    fputc('\'', out);
}
