// What clang's analyzer can't see in one file. `make lint` includes this before the file that it
// checks. No program is compiled with it.
#pragma once

#include <bsd/sys/queue.h>
#include <malloc.h>
#include <stdlib.h>
#include <string.h>

#include "base/error.h"

// The functions of base/error.h return a negative number.
static inline int analyzer_negative(int value)
{
    __builtin_assume(value < 0);
    return value;
}

#ifndef ANALYZER_DEFINES_ERRORS
#define error_set(...)       analyzer_negative(error_set(__VA_ARGS__))
#define error_set_errno(...) analyzer_negative(error_set_errno(__VA_ARGS__))
#define error_refuse(...)    analyzer_negative(error_refuse(__VA_ARGS__))
#define error_prefix(...)    analyzer_negative(error_prefix(__VA_ARGS__))
#endif

// It can't negate an unknown number, so `return -errno` might be a success. It gets two values to
// try instead. The price: it doesn't enter a branch that needs another errno.
bool analyzer_either(void) __attribute__((pure));
#undef errno
#define errno ((int){analyzer_either() ? ENOENT : EIO})

// Has no body, so the analyzer knows nothing about the result, and stops tracking the argument.
void *analyzer_forget(void *pointer);

// It doesn't see that the removal of the first item changes the head of a list. It would take the
// freed item for the next first one.
#undef LIST_FIRST
#undef TAILQ_FIRST
#define LIST_FIRST(head)  (*(__typeof__((head)->lh_first) *)analyzer_forget(NULL))
#define TAILQ_FIRST(head) (*(__typeof__((head)->tqh_first) *)analyzer_forget(NULL))

// It ignores the cleanup attribute. So a file with auto_free isn't checked for leaks. It is still
// checked for uses after free().
#ifdef ANALYZER_AUTO_FREE
#define malloc(...)  analyzer_forget(malloc(__VA_ARGS__))
#define calloc(...)  analyzer_forget(calloc(__VA_ARGS__))
#define realloc(...) analyzer_forget(realloc(__VA_ARGS__))
#define strdup(...)  ((char *)analyzer_forget(strdup(__VA_ARGS__)))
#define strndup(...) ((char *)analyzer_forget(strndup(__VA_ARGS__)))
#endif
