// State files in JSON: a table of fields beside a struct, as base/state.h has it for binary state.
//
// The rule for versions: a file has the member "version", and one without it has version 1. A
// reader refuses a newer version by its number, and ignores members that it doesn't know. So a new
// member needs a new version only if older readers must not ignore it.
//
// Functions return 0, or -errno with a message.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>

#include "base/error.h"

enum record_type {
    RECORD_BOOL,
    RECORD_U32,
    RECORD_U64,    // up to INT64_MAX
    RECORD_TEXT,   // a char * that the struct owns; NULL is left out
    RECORD_CHOICE, // an enum, by its name in `choices`
    RECORD_ARRAY,  // a json_t * that the struct owns; NULL is left out
    RECORD_OBJECT, // the same
};

struct record_field {
    const char *key; // NULL ends the table
    enum record_type type;
    size_t offset;
    bool is_required; // otherwise a missing member leaves the struct as it is
    const char *const *choices;
    bool may_be_empty; // "" and JSON's null count as a missing member
};

// Adds the fields of `from` to `object`. Fails unless it has added all of them.
int json_record_write(const struct record_field *fields, const void *from, json_t *object,
                      struct error *err);
// Reads the fields into `to`. A member of the wrong type is an error, which names it. The caller
// frees what `to` owns even after a failure.
int json_record_read(const struct record_field *fields, const json_t *object, void *to,
                     struct error *err);

// Frees the texts, arrays and objects of a struct.
void json_record_free(const struct record_field *fields, void *record);

// Fails with -EPROTONOSUPPORT if the document is newer than `version`.
int json_record_check_version(const json_t *document, unsigned version, struct error *err);
// Sets the document's version, and replaces the file `name` in the directory `dir` durably.
// `document` may be NULL, which counts as a lack of memory. Returns 0 or -errno, without a message.
int json_record_save(int dir, const char *name, json_t *document, unsigned version);
