#include "base/error.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "base/text/message.h"
#include "base/text/printable.h"

// ELOOP nearly always comes from O_NOFOLLOW or base/files/confined_path.h, and not from a loop.
#define REFUSED_LINK "the path contains a symbolic link. Use the real path instead"
// EMLINK means that ferry rejected a hard-linked file. It never reaches a file system's link limit.
#define REFUSED_HARD_LINK "the file has other hard links. Remove the extra links"

// `reason` follows after a colon, unless it is NULL.
static void error_format(struct error *err, const char *reason, const char *format, va_list args)
{
    char draft[MESSAGE_DRAFT_SIZE + sizeof(err->message) + 2];
    vsnprintf(draft, MESSAGE_DRAFT_SIZE, format, args);
    if (reason)
        snprintf(draft + strlen(draft), sizeof(err->message) + 2, ": %s", reason);
    message_fit(draft, sizeof(draft), sizeof(err->message));
    printable_make(draft, strlen(draft), false);
    memcpy(err->message, draft, strlen(draft) + 1);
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
                    code == ELOOP    ? REFUSED_LINK
                    : code == EMLINK ? REFUSED_HARD_LINK
                                     : strerror_r(code, reason, sizeof(reason)),
                    format, args);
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

int error_append(struct error *err, const char *format, ...)
{
    if (!err)
        return -EIO;
    char sentence[sizeof(err->message)];
    va_list args;
    va_start(args, format);
    message_vformat(sentence, sizeof(sentence), format, args);
    va_end(args);
    return error_refuse(err, err->answer, err->code, "%s. %s", err->message, sentence);
}
