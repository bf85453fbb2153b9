#include "base/text/wrapped_text.h"

#include <stdbool.h>
#include <string.h>

enum {
    LINE_WIDTH = 80,
    FULL_LINE = 75, // a shorter line of a paragraph ends there on purpose
};

// Prints a line of `text`, and breaks it before words that would exceed LINE_WIDTH. `column` is
// where the output is. What follows a break starts at `indent`. Returns the column after the text.
static int print_words(FILE *out, const char *text, int indent, int column)
{
    const char *gap = column == 0 || column == indent ? "" : " ";
    for (;; text++) {
        int length = (int)strcspn(text, " \n");
        if (column + (int)strlen(gap) + length > LINE_WIDTH && *gap) {
            fprintf(out, "\n%*s", indent, "");
            column = indent;
            gap = "";
        }
        column += fprintf(out, "%s%.*s", gap, length, text);
        gap = " ";
        text += length;
        if (*text != ' ')
            return column;
    }
}

void wrapped_text_print(FILE *out, const char *text, int indent)
{
    print_words(out, text, indent, indent);
    fprintf(out, "\n");
}

void wrapped_text_row(FILE *out, const char *left, int indent, const char *text)
{
    if ((int)strlen(left) <= indent - 2)
        fprintf(out, "%-*s", indent, left);
    else
        fprintf(out, "%s\n%*s", left, indent, "");
    wrapped_text_print(out, text, indent);
}

void wrapped_text_paragraphs(const char *text)
{
    int column = 0;
    while (*text) {
        size_t length = strcspn(text, "\n");
        const char *next = text + length + (text[length] == '\n');
        const char *gap = memmem(text, length, "  ", 2);
        if (*text == ' ')
            printf("%.*s", (int)length, text);
        else if (gap)
            print_words(stdout, text, (int)(gap - text) + (int)strspn(gap, " "), 0);
        else
            column = print_words(stdout, text, 0, column);
        if (gap || *text == ' ' || length < FULL_LINE || strchr(" \n", *next)) {
            printf("\n");
            column = 0;
        }
        text = next;
    }
}
