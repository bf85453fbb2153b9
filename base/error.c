#include "base/error.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text/printable.h"

// A message is put together in a buffer that has space for a few long paths.
enum { DRAFT_SIZE = 4 * PATH_MAX, SHORTEST_WORD = 60 };
#define GAP "..."
// ELOOP nearly always comes from O_NOFOLLOW or base/files/confined_path.h, and not from a loop.
#define REFUSED_LINK                                                                               \
    "ferry doesn't follow a symbolic link on this path: name the link's target instead"

// Removes at least `excess` bytes from the middle of `length` bytes at `start`, and no part of a
// UTF-8 character.
static void error_cut_middle(char *start, size_t length, size_t excess)
{
    const size_t kept = length - excess - strlen(GAP);
    char *from = start + kept / 2, *to = start + length - (kept - kept / 2);
    while (from > start && (*from & 0xc0) == 0x80)
        from--;
    while ((*to & 0xc0) == 0x80)
        to++;
    memmove(mempcpy(from, GAP, strlen(GAP)), to, strlen(to) + 1);
}

// Returns the length of the longest word, or of the longest path in quotes, which may have spaces.
static size_t error_find_longest(char *text, char **longest)
{
    size_t most = 0;
    for (char *at = text; *at; at += strspn(at, " ")) {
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

// The reason and the advice are at the end of a message. So a message that is too long loses the
// middle of its paths, and if that isn't enough, its own middle.
static void error_store(struct error *err, char *draft)
{
    for (size_t length = strlen(draft); length >= sizeof(err->message); length = strlen(draft)) {
        const size_t excess = length - (sizeof(err->message) - 1);
        char *word = draft;
        const size_t longest = error_find_longest(draft, &word);
        if (longest > SHORTEST_WORD)
            error_cut_middle(word, longest, MIN(excess, longest / 4));
        else
            error_cut_middle(draft, length, excess);
    }
    printable_make(draft, strlen(draft), false);
    memcpy(err->message, draft, strlen(draft) + 1);
}

// `reason` follows after a colon, unless it is NULL.
static void error_format(struct error *err, const char *reason, const char *format, va_list args)
{
    char draft[DRAFT_SIZE + sizeof(err->message) + 2];
    vsnprintf(draft, DRAFT_SIZE, format, args);
    if (reason)
        snprintf(draft + strlen(draft), sizeof(err->message) + 2, ": %s", reason);
    error_store(err, draft);
}

static void format_into(struct error *err, int code, const char *reason, const char *format,
                        va_list args)
{
    error_format(err, reason, format, args);
    err->code = code;
    err->answer = NULL;
}

int error_set(struct error *err, int code, const char *format, ...)
{
    if (err) {
        va_list args;
        va_start(args, format);
        format_into(err, code, NULL, format, args);
        va_end(args);
    }
    return -code;
}

int error_refuse(struct error *err, const char *answer, int code, const char *format, ...)
{
    if (err) {
        va_list args;
        va_start(args, format);
        format_into(err, code, NULL, format, args);
        va_end(args);
        err->answer = answer;
    }
    return -code;
}

int error_set_errno(struct error *err, int code, const char *format, ...)
{
    if (err) {
        va_list args;
        va_start(args, format);
        char reason[128];
        format_into(err, code,
                    code == ELOOP ? REFUSED_LINK : strerror_r(code, reason, sizeof(reason)), format,
                    args);
        va_end(args);
    }
    return -code;
}

bool error_is(const struct error *err, const char *answer)
{
    return err->answer && strcmp(err->answer, answer) == 0;
}

int error_prefix(struct error *err, const char *format, ...)
{
    if (!err)
        return -EIO;
    va_list args;
    va_start(args, format);
    error_format(err, err->message, format, args);
    va_end(args);
    return -err->code;
}
