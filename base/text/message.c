#include "base/text/message.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

enum { WORD_LIMIT = 60 };
#define OUTER "cannot "
#define INNER "failed to "

// Replaces the bytes from `from` up to `to`.
static void message_replace(char *from, const char *to, const char *replacement)
{
    const size_t length = strlen(replacement);
    memmove(from + length, to, strlen(to) + 1);
    memcpy(from, replacement, length);
}

static char *message_next_operation(char *text)
{
    char *found = strstr(text, ": " OUTER);
    return found ? found + 2 : NULL;
}

static void message_unstack(char *text, size_t capacity)
{
    char *outer = strncmp(text, OUTER, strlen(OUTER)) == 0 ? text : message_next_operation(text);
    for (char *inner; outer && (inner = message_next_operation(outer));) {
        const size_t length = (size_t)(inner - 2 - outer);
        if (strncmp(outer, inner, length) == 0 && strchr(": ", inner[length]))
            message_replace(outer, inner, "");
        else if (strlen(text) + strlen(INNER) - strlen(OUTER) < capacity)
            message_replace(inner, inner + strlen(OUTER), INNER);
        else
            return;
    }
}

// Shortens the `length` bytes at `start` by at least `excess` bytes.
static void message_cut_middle(char *start, size_t length, size_t excess, const char *gap)
{
    const size_t kept = length - excess - strlen(gap);
    char *from = start + kept / 2, *to = start + length - (kept - kept / 2);
    while (from > start && (*from & 0xc0) == 0x80)
        from--;
    while ((*to & 0xc0) == 0x80)
        to++;
    message_replace(from, to, gap);
}

// Returns the length of the longest word that starts before `end`. A quoted path is one word.
static size_t message_find_longest(char *text, const char *end, char **longest)
{
    size_t most = 0;
    for (char *at = text; at < end; at += strspn(at, " ")) {
        const char *quote = strncmp(at, "'/", 2) == 0 ? strchr(at + 1, '\'') : NULL;
        const size_t length = quote ? (size_t)(quote + 1 - at) : strcspn(at, " ");
        if (length > most) {
            most = length;
            *longest = at;
        }
        at += length;
    }
    return most;
}

void message_fit(char *text, size_t capacity, size_t size)
{
    message_unstack(text, capacity);
    for (size_t length = strlen(text); length >= size; length = strlen(text)) {
        const size_t excess = length - (size - 1);
        char *word = text;
        // Paths near the end are kept whole, because they may be part of a command to copy.
        const size_t longest = message_find_longest(text, text + length - size / 2, &word);
        if (longest > WORD_LIMIT)
            message_cut_middle(word, longest, MIN(excess, longest / 4), MESSAGE_GAP);
        else
            message_cut_middle(text, length, excess, " " MESSAGE_GAP " ");
    }
}

void message_vformat(char *out, size_t size, const char *format, va_list args)
{
    char draft[MESSAGE_DRAFT_SIZE];
    vsnprintf(draft, sizeof(draft), format, args);
    message_fit(draft, sizeof(draft), size);
    memcpy(out, draft, strlen(draft) + 1);
}

void message_format(char *out, size_t size, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    message_vformat(out, size, format, args);
    va_end(args);
}

void message_from_peer(char *text)
{
    while ((text = strcasestr(text, "this host")))
        memcpy(text + strlen("th"), "at", strlen("at"));
}

void message_print(const char *format, ...)
{
    char text[MESSAGE_DRAFT_SIZE];
    va_list args;
    va_start(args, format);
    message_vformat(text, sizeof(text), format, args);
    va_end(args);
    fputs(text, stderr);
}
