// Errors for users: what was being done, what is wrong, and what to do.
//
// A function whose failure needs an explanation takes a `struct error *` as its last argument. It
// returns 0, or a negative errno after it has set the message. Callers use error_prefix() to add
// what they were doing.
//
// Word every layer as "cannot VERB 'NAME': why. What to do", with any suggested command last. An
// inner "cannot" becomes "failed to", and long messages lose their middle (base/text/message.h).
#pragma once

#include <errno.h>
#include <stdarg.h>
#include <stdbool.h>

struct error {
    int code;          // a positive errno; 0 if there was no error
    char message[600]; // one sentence, no newline or other control characters
    // The code for clients, which a machine or ferryd answers: a constant of
    // docs/reference/control.md, such as "not-found". NULL: `code` decides (control_error_code()).
    const char *answer;
};

// Sets the message and returns -code, so that a function can end with `return error_set(err,
// EINVAL, "...")`. `err` may be NULL. `code` is positive.
int error_set(struct error *err, int code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
// The same, with ": strerror(code)" appended to the message.
int error_set_errno(struct error *err, int code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
// The same as error_set(), with the code for clients.
int error_refuse(struct error *err, const char *answer, int code, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
// Whether a machine or ferryd has answered with this code. Programs compare it, and never the
// message.
bool error_is(const struct error *err, const char *answer);
// Adds ". " and another sentence to the message, and keeps both codes. Returns -err->code.
int error_append(struct error *err, const char *format, ...) __attribute__((format(printf, 2, 3)));
// Inserts "what: " before the message. Returns -err->code.
int error_prefix(struct error *err, const char *format, ...) __attribute__((format(printf, 2, 3)));
